package lockfence.app;

import lockfence.FencedLock;
import lockfence.Lockfence;
import lockfence.LockfenceLockProvider;
import lockfence.LockfenceLockRegistry;
import lockfence.SpringLockfence;
import net.javacrumbs.shedlock.core.LockProvider;
import net.javacrumbs.shedlock.spring.annotation.EnableSchedulerLock;
import net.javacrumbs.shedlock.spring.annotation.SchedulerLock;
import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.SpringBootApplication;
import org.springframework.context.annotation.Bean;
import org.springframework.data.redis.connection.RedisConnectionFactory;
import org.springframework.data.redis.core.StringRedisTemplate;
import org.springframework.integration.support.locks.LockRegistry;
import org.springframework.scheduling.annotation.EnableScheduling;
import org.springframework.scheduling.annotation.Scheduled;
import org.springframework.stereotype.Component;

/** A Spring Boot application on its default Redis setup. */
@SpringBootApplication
@EnableScheduling
@EnableSchedulerLock(defaultLockAtMostFor = "2h")
public class Application {
    public static void main(String[] arguments) {
        SpringApplication.run(Application.class, arguments);
    }

    @Bean
    Lockfence lockfence(RedisConnectionFactory redis) {
        return SpringLockfence.create(redis);
    }

    @Bean
    LockProvider lockProvider(Lockfence locks) {
        return new LockfenceLockProvider(locks);
    }

    @Bean
    LockRegistry<FencedLock> lockRegistry(Lockfence locks) {
        return new LockfenceLockRegistry(locks, "app");
    }

    /** Both jobs share the scheduler's one thread, so an instance that counts turns has also tried the report. */
    @Component
    public static class Jobs {
        private final LockRegistry<FencedLock> registry;
        private final StringRedisTemplate redis;

        Jobs(LockRegistry<FencedLock> registry, StringRedisTemplate redis) {
            this.registry = registry;
            this.redis = redis;
        }

        @Scheduled(fixedDelay = 100)
        @SchedulerLock(name = "report", lockAtLeastFor = "1h")
        public void report() {
            LockfenceLockProvider.currentLock().call("INCR", "reports");
        }

        @Scheduled(fixedDelay = 100)
        public void takeTurn() throws InterruptedException {
            registry.executeLocked("turns", () -> {
                String before = redis.opsForValue().get("turns");
                Thread.sleep(50); // without the lock, another instance would now overwrite this turn
                registry.obtain("turns")
                        .held()
                        .transaction(tx -> tx.write("turns", Long.parseLong(before) + 1)
                                .call("INCR", "turns:" + ProcessHandle.current().pid()));
            });
        }
    }
}
