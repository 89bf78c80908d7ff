package lockfence;

import static lockfence.kit.Checks.eventually;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.io.IOException;
import java.lang.reflect.Method;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.time.Instant;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.TimeUnit;
import java.util.stream.Stream;
import lockfence.app.Application;
import lockfence.kit.EachDriver;
import lockfence.kit.Programs;
import lockfence.kit.Scenario;
import lockfence.kit.Server;
import net.javacrumbs.shedlock.core.DefaultLockingTaskExecutor;
import net.javacrumbs.shedlock.core.LockConfiguration;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.api.io.TempDir;
import org.springframework.beans.factory.DisposableBean;
import org.springframework.context.SmartLifecycle;
import org.springframework.context.annotation.AnnotationConfigApplicationContext;
import org.springframework.data.redis.connection.RedisConnectionFactory;
import org.springframework.data.redis.connection.RedisStandaloneConfiguration;
import org.springframework.data.redis.connection.jedis.JedisConnectionFactory;
import org.springframework.data.redis.connection.lettuce.LettuceConnectionFactory;

class SpringBootTest extends Scenario {
    private static final long TURNS = 5;
    /** Each instance needs several seconds of CPU to start, which takes minutes on a busy machine. */
    private static final Duration STARTUP = Duration.ofMinutes(5);

    @TempDir
    Path folder;

    @Test
    @Timeout(value = 6, unit = TimeUnit.MINUTES)
    void instancesRunAJobOnceAndTakeTurns() throws Exception {
        Server server = server();
        server.send("SET", "turns", 0);
        List<Process> instances =
                List.of(start(server, "/jedis/"), start(server, "/jedis/"), start(server, "/lettuce-core/"));
        for (Process instance : instances) {
            eventually(STARTUP, () -> {
                assertTrue(instance.isAlive(), Files.readString(folder.resolve("log")));
                return number(server, "turns:" + instance.pid()) >= TURNS;
            });
        }
        instances.forEach(Process::destroy);
        long turns = 0;
        for (Process instance : instances) {
            instance.waitFor();
            turns += number(server, "turns:" + instance.pid());
        }
        assertEquals(1, number(server, "reports"));
        assertEquals(turns, number(server, "turns"));
        assertEquals(1, server.count("report", "holders"));
    }

    @Test
    void aLockfenceFollowsItsFactoryThroughARestartAndUsesItsDatabase() throws Exception {
        Server server = server();
        var settings = new RedisStandaloneConfiguration(Server.HOST, server.port());
        settings.setDatabase(3);
        var factory = new LettuceConnectionFactory(settings);
        own(factory::destroy);
        Lockfence locks = own(SpringLockfence.create(factory));
        for (int run = 0; run < 2; run++) {
            factory.start();
            locks.acquire("a").close();
            factory.stop();
        }
        assertEquals(1, server.statistic("db3:keys="));
    }

    /** Spring stops the factory before it destroys beans, and before it awaits jobs with {@code await-termination}. */
    @EachDriver
    void aBeanCanWriteAndReleaseWhileItIsDestroyed(String driver) throws Exception {
        Server server = server();
        var settings = new RedisStandaloneConfiguration(Server.HOST, server.port());
        var factory = driver.equals("lettuce")
                ? new LettuceConnectionFactory(settings)
                : new JedisConnectionFactory(settings);
        try (var context = new AnnotationConfigApplicationContext()) {
            context.registerBean("redis", RedisConnectionFactory.class, () -> factory);
            context.registerBean(Lockfence.class, () -> SpringLockfence.create(factory));
            context.registerBean(Leader.class);
            context.refresh();
        }
        assertEquals("resigned", server.send("GET", "state"));
        assertEquals(0, server.count("leader", "holders"));
        assertFalse(factory.isRunning());
    }

    @EachDriver
    void aShedLockJobHasAFenceOnTheFactorysServer(String driver) throws Exception {
        Server plain = own(Server.start());
        var settings = new RedisStandaloneConfiguration(Server.HOST, plain.port());
        var factory = driver.equals("lettuce")
                ? new LettuceConnectionFactory(settings)
                : new JedisConnectionFactory(settings);
        factory.afterPropertiesSet();
        own(() -> factory.destroy());
        Lockfence data = own(SpringLockfence.create(factory));
        Runnable job = () -> LockfenceLockProvider.currentLock().fence(data).write("text", "done");
        new DefaultLockingTaskExecutor(new LockfenceLockProvider(connect(driver, server()), "shop"))
                .executeWithLock(job, new LockConfiguration(Instant.now(), "report", HOUR, Duration.ZERO));
        assertEquals(2L, plain.send("EXISTS", "text", "fence:shop:report"));
    }

    @Test
    void aBeanThatUsesLocksStopsInItsOwnPhase() throws Exception {
        var factory = new JedisConnectionFactory(new RedisStandaloneConfiguration(Server.HOST, server().port()));
        List<Integer> stopped = new ArrayList<>();
        try (var context = new AnnotationConfigApplicationContext()) {
            context.registerBean("redis", RedisConnectionFactory.class, () -> factory);
            context.registerBean(
                    "locks",
                    Lockfence.class,
                    () -> SpringLockfence.create(factory),
                    bean -> bean.setDependsOn("redis"));
            context.registerBean("leader", Part.class, () -> new Part(-2, stopped), bean -> bean.setDependsOn("locks"));
            context.registerBean("worker", Part.class, () -> new Part(-1, stopped));
            context.refresh();
        }
        assertEquals(List.of(-1, -2), stopped);
    }

    @Test
    void theFactoryStartsAgainInItsOwnPhase() throws Exception {
        var factory = new JedisConnectionFactory(new RedisStandaloneConfiguration(Server.HOST, server().port()));
        List<Boolean> factoryRan = new ArrayList<>();
        try (var context = new AnnotationConfigApplicationContext()) {
            context.registerBean("redis", RedisConnectionFactory.class, () -> factory);
            context.registerBean("locks", Lockfence.class, () -> SpringLockfence.create(factory));
            Part earlier = new Part(-1, new ArrayList<>(), () -> factoryRan.add(factory.isRunning()));
            context.registerBean("earlier", Part.class, () -> earlier);
            context.refresh();
            context.stop();
            context.start();
        }
        assertEquals(List.of(false), factoryRan);
    }

    private record Part(int phase, List<Integer> stopped, Runnable onStart) implements SmartLifecycle {
        Part(int phase, List<Integer> stopped) {
            this(phase, stopped, () -> {});
        }

        @Override
        public int getPhase() {
            return phase;
        }

        @Override
        public boolean isRunning() {
            return !stopped.contains(phase);
        }

        @Override
        public void start() {
            onStart.run();
        }

        @Override
        public void stop() {
            stopped.add(phase);
        }
    }

    /** The compiler does not ask for a method that has a default. */
    @Test
    void springsDriverPassesEveryMethodOn() {
        assertEquals(
                List.of(),
                Stream.of(SpringDriver.class.getMethods())
                        .filter(Method::isDefault)
                        .toList());
    }

    /** Holds a lock for as long as its application runs. */
    static final class Leader implements DisposableBean {
        private final HeldLock lock;

        Leader(Lockfence locks) throws InterruptedException {
            lock = locks.acquire("leader", LONG);
        }

        @Override
        public void destroy() {
            lock.write("state", "resigned");
            lock.close();
        }
    }

    /** Spring Boot uses the driver that is left on the class path. */
    private Process start(Server server, String without) throws IOException {
        List<String> command = Programs.java(
                path -> !path.contains(without),
                Application.class.getName(),
                "--spring.data.redis.host=" + Server.HOST,
                "--spring.data.redis.port=" + server.port());
        Process instance = new ProcessBuilder(command)
                .redirectErrorStream(true)
                .redirectOutput(
                        ProcessBuilder.Redirect.appendTo(folder.resolve("log").toFile()))
                .start();
        own(() -> instance.destroyForcibly().waitFor());
        return instance;
    }

    private static long number(Server server, String key) {
        return (Long) server.send("INCRBY", key, 0);
    }
}
