import static java.nio.charset.StandardCharsets.UTF_8;
import static java.util.concurrent.TimeUnit.SECONDS;

import io.lettuce.core.ClientOptions;
import io.lettuce.core.TimeoutOptions;
import java.time.Duration;
import java.util.Scanner;
import java.util.concurrent.locks.Lock;
import java.util.function.Function;
import lockfence.FencedLock;
import lockfence.LockOptions;
import lockfence.Lockfence;
import lockfence.LockfenceLockRegistry;
import lockfence.SpringLockfence;
import org.redisson.Redisson;
import org.redisson.api.RLock;
import org.redisson.config.Config;
import org.springframework.data.redis.connection.RedisStandaloneConfiguration;
import org.springframework.data.redis.connection.lettuce.LettuceClientConfiguration;
import org.springframework.data.redis.connection.lettuce.LettuceConnectionFactory;
import org.springframework.integration.redis.util.RedisLockRegistry;

/** The idioms on Redisson and Spring's registry, and their ports. program.py describes the protocol. */
record Idioms(String library, boolean isPorted, String idiom, String form, int port, Duration ttl) {
    private static final Scanner LINES = new Scanner(System.in, UTF_8);
    private static final Duration TIMEOUT = Duration.ofSeconds(3);

    private static final class WorkFailed extends Exception {
        private static final long serialVersionUID = 1;
    }

    /** All jobs run on this thread, which outlives them as a pool's thread does. */
    public static void main(String[] given) {
        Duration ttl = Duration.ofSeconds(Long.parseLong(given[5]));
        Idioms idioms =
                new Idioms(given[0], given[1].equals("new"), given[2], given[3], Integer.parseInt(given[4]), ttl);
        Function<String, Lock> locks = idioms.connect();
        System.out.println("ready");
        while (LINES.hasNextLine()) {
            System.out.println(idioms.outcome(locks.apply(LINES.nextLine())));
        }
        System.exit(0);
    }

    private static void work() throws WorkFailed {
        System.out.println("working");
        if (LINES.nextLine().equals("throw")) {
            throw new WorkFailed();
        }
    }

    private Function<String, Lock> connect() {
        if (!isPorted && library.equals("redisson")) {
            Config config = new Config();
            config.useSingleServer().setAddress("redis://127.0.0.1:" + port).setRetryAttempts(1);
            return Redisson.create(config)::getLock;
        }
        // Not commandTimeout, which would also limit a cold JVM's first handshake.
        ClientOptions timeouts = ClientOptions.builder()
                .timeoutOptions(TimeoutOptions.enabled(TIMEOUT))
                .build();
        var factory = new LettuceConnectionFactory(
                new RedisStandaloneConfiguration("127.0.0.1", port),
                LettuceClientConfiguration.builder().clientOptions(timeouts).build());
        factory.setEagerInitialization(true);
        factory.afterPropertiesSet();
        if (!isPorted) {
            return new RedisLockRegistry(factory, "app", ttl)::obtain;
        }
        Lockfence locks = SpringLockfence.create(factory);
        LockOptions renewed = LockOptions.defaults().ttl(ttl);
        LockOptions options = switch (form) {
            case "expiring" -> renewed.maxHold(ttl);
            case "marker" -> renewed.holdAtLeast(ttl);
            default -> renewed;
        };
        return library.equals("redisson")
                ? name -> locks.getLock(name, options)
                : new LockfenceLockRegistry(locks, "app", options)::obtain;
    }

    private String outcome(Lock lock) {
        try {
            if (!(lock instanceof RLock old ? old.tryLock(1, ttl.toSeconds(), SECONDS) : lock.tryLock(1, SECONDS))) {
                return "skipped";
            }
            holding(lock);
            return "ran";
        } catch (WorkFailed expected) {
            return "work failed";
        } catch (RuntimeException | InterruptedException error) {
            return "raised " + error.getClass().getSimpleName();
        }
    }

    /** What the idiom does once it has the lock. */
    private void holding(Lock lock) throws WorkFailed {
        switch (idiom) {
            case "skip" -> workThen(lock::unlock);
            case "guard" -> workThen(() -> unlockIfHeld(lock));
            case "ignore" -> workThen(() -> unlockOrLog(lock));
            case "forget" -> {
                work();
                lock.unlock();
            }
            case "marker" -> {
                if (isPorted) {
                    lock.unlock();
                }
                work();
            }
            default -> throw new IllegalArgumentException(idiom);
        }
    }

    private static void workThen(Runnable cleanUp) throws WorkFailed {
        try {
            work();
        } finally {
            cleanUp.run();
        }
    }

    private static void unlockIfHeld(Lock lock) {
        if (lock instanceof RLock old && old.isLocked() && old.isHeldByCurrentThread()) {
            old.unlock();
        } else if (lock instanceof FencedLock ported && ported.isLocked() && ported.isHeldByCurrentThread()) {
            ported.unlock();
        }
    }

    private static void unlockOrLog(Lock lock) {
        try {
            lock.unlock();
        } catch (RuntimeException error) {
            System.err.println("the release failed: " + error);
        }
    }
}
