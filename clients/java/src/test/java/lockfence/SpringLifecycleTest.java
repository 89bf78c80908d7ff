package lockfence;

import static lockfence.kit.Checks.eventually;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.Executor;
import lockfence.kit.Proxy;
import lockfence.kit.Scenario;
import lockfence.kit.Server;
import lockfence.kit.Task;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;
import org.springframework.aop.Advisor;
import org.springframework.aop.framework.autoproxy.DefaultAdvisorAutoProxyCreator;
import org.springframework.aop.support.NameMatchMethodPointcutAdvisor;
import org.springframework.aot.generate.DefaultGenerationContext;
import org.springframework.aot.generate.InMemoryGeneratedFiles;
import org.springframework.aot.generate.NameGenerator;
import org.springframework.beans.factory.ObjectProvider;
import org.springframework.context.annotation.AnnotationConfigApplicationContext;
import org.springframework.context.annotation.Bean;
import org.springframework.context.annotation.DependsOn;
import org.springframework.context.annotation.Lazy;
import org.springframework.context.aot.ApplicationContextAotGenerator;
import org.springframework.data.redis.connection.RedisConnectionFactory;
import org.springframework.data.redis.connection.lettuce.LettuceConnectionFactory;
import org.springframework.javapoet.ClassName;

/** Spring can create the bean on any thread, during startup or after it. */
class SpringLifecycleTest extends Scenario {
    @ParameterizedTest
    @ValueSource(classes = {Eager.class, OnFirstUse.class, InBackground.class, DuringWarmUp.class})
    void theContextStartsAndItsStopAwaitsAnOpenWrite(Class<?> configuration) throws Exception {
        Proxy proxy = own(new Proxy(server()));
        var factory = new LettuceConnectionFactory(Server.HOST, proxy.port());
        var context = new AnnotationConfigApplicationContext();
        context.setAllowBeanDefinitionOverriding(false); // as in Spring Boot
        context.registerBean("redis", RedisConnectionFactory.class, () -> factory);
        context.register(configuration);
        Task.run(context::refresh).result();
        own(context); // only now, because a deadlocked context cannot be closed

        HeldLock lock = own(context.getBean(Lockfence.class).acquire("a", LONG));
        CountDownLatch sent = proxy.delay("INCR");
        Task<Object> write = Task.start(() -> lock.call("INCR", "n"));
        sent.await();
        Task<?> stop = Task.run(context::stop);
        eventually(stop::isWaitingOrDone);
        assertTrue(factory.isRunning());
        proxy.endDelay();
        assertEquals(1L, write.result());
        stop.result();
    }

    @Test
    void theContextStopsWhileALazyBeanWaits() throws Exception {
        var factory = new LettuceConnectionFactory(Server.HOST, server().port());
        var context = own(new AnnotationConfigApplicationContext());
        context.registerBean("redis", RedisConnectionFactory.class, () -> factory);
        context.register(Standby.class);
        context.refresh();
        Standby standby = context.getBean(Standby.class);
        Task<Object> worker = Task.start(() -> context.getBean("leadership"));
        try {
            standby.waiting.await();
            Task.run(context::stop).result();
            assertFalse(factory.isRunning());
        } finally {
            standby.turn.complete("leader");
        }
        worker.result();
    }

    @Test
    void anAotBuildSucceedsIfAnAdvisorNeedsTheBean() throws Exception {
        var factory = new LettuceConnectionFactory(Server.HOST, server().port());
        var context = own(new AnnotationConfigApplicationContext());
        context.register(WithAdvisor.class, DefaultAdvisorAutoProxyCreator.class);
        context.getBeanFactory().registerSingleton("redis", factory);
        var names = new NameGenerator(ClassName.get(WithAdvisor.class));
        var generation = new DefaultGenerationContext(names, new InMemoryGeneratedFiles());

        new ApplicationContextAotGenerator().processAheadOfTime(context, generation);
        assertTrue(context.getBeanFactory().containsSingleton("locks"), "the build has created the bean");
    }

    static class Eager {
        @Bean
        Lockfence locks(RedisConnectionFactory redis) {
            return SpringLockfence.create(redis);
        }
    }

    static class WithAdvisor extends Eager {
        @Bean
        Advisor locking(Lockfence locks) {
            return new NameMatchMethodPointcutAdvisor(Advisor.EMPTY_ADVICE);
        }
    }

    static class OnFirstUse {
        @Bean
        @Lazy
        Lockfence locks(RedisConnectionFactory redis) {
            return SpringLockfence.create(redis);
        }
    }

    static class Standby extends OnFirstUse {
        final CountDownLatch waiting = new CountDownLatch(1);
        final CompletableFuture<String> turn = new CompletableFuture<>();

        /** While this method waits, its thread holds Spring's singleton lock. */
        @Bean
        @Lazy
        String leadership(Lockfence locks) {
            waiting.countDown();
            return turn.join();
        }
    }

    static class DuringWarmUp extends OnFirstUse {
        @Bean
        LockfenceLockRegistry registry(ObjectProvider<Lockfence> locks) {
            // Spring itself would block a thread whose name has the same prefix as that of the starting thread.
            CompletableFuture<Lockfence> created = CompletableFuture.supplyAsync(locks::getObject, Background.THREADS);
            return new LockfenceLockRegistry(created.join(), "app");
        }
    }

    static class InBackground {
        private final CompletableFuture<Runnable> creation = new CompletableFuture<>();

        @Bean
        Executor bootstrapExecutor() {
            return creation::complete;
        }

        @Bean(bootstrap = Bean.Bootstrap.BACKGROUND)
        @DependsOn("redis")
        Lockfence locks(RedisConnectionFactory redis) {
            return SpringLockfence.create(redis);
        }

        @Bean
        LockfenceLockRegistry registry(ObjectProvider<Lockfence> locks) {
            // While this method runs, the starting thread holds Spring's singleton lock.
            creation.thenAcceptAsync(Runnable::run, Background.THREADS).join();
            return new LockfenceLockRegistry(locks.getObject(), "app");
        }
    }
}
