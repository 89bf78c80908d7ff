package lockfence;

import java.time.Duration;
import org.springframework.context.Lifecycle;
import org.springframework.data.redis.connection.RedisConnection;
import org.springframework.data.redis.connection.RedisConnectionFactory;
import org.springframework.data.redis.connection.jedis.JedisConnectionFactory;
import org.springframework.data.redis.connection.lettuce.LettuceConnectionFactory;

/** Makes a {@link Lockfence} on the driver behind Spring Data Redis, with the application's Redis settings. */
public final class SpringLockfence {
    private static final Duration STOP_PATIENCE = Duration.ofSeconds(1);
    private static final Duration STOP_PAUSE = Duration.ofMillis(10);

    private SpringLockfence() {}

    public static Lockfence create(RedisConnectionFactory factory) {
        if (factory instanceof LettuceConnectionFactory lettuce) {
            return OnLettuce.create(lettuce);
        }
        if (factory instanceof JedisConnectionFactory jedis) {
            return OnJedis.create(jedis);
        }
        String found = factory == null ? "null" : factory.getClass().getName();
        throw new IllegalArgumentException(
                "expected a LettuceConnectionFactory or a JedisConnectionFactory, not " + found);
    }

    /**
     * At shutdown, Spring stops the factory while beans and awaited jobs may still hold locks. Their next request starts
     * it again, until Spring destroys it. A factory ignores {@code start} while it is stopping, and once it is destroyed.
     */
    private static void ensureRunning(Lifecycle factory) {
        Deadline deadline = Deadline.after(STOP_PATIENCE);
        while (!factory.isRunning() && !deadline.hasPassed()) {
            factory.start();
            if (!factory.isRunning()) {
                Deadline.after(STOP_PAUSE).sleepUninterruptibly();
            }
        }
    }

    /** Each driver has a class of its own, which is loaded only if the application has that driver. */
    private static final class OnLettuce {
        static Lockfence create(LettuceConnectionFactory factory) {
            return new Lockfence(new LettuceDriver(() -> {
                ensureRunning(factory);
                return factory.getRequiredNativeClient(); // a new one after each start
            }));
        }
    }

    private static final class OnJedis {
        static Lockfence create(JedisConnectionFactory factory) {
            var pool = factory.getPoolConfig();
            int poolSize = pool == null ? JedisDriver.DEFAULT_POOL_SIZE : pool.getMaxTotal();
            return new Lockfence(new JedisDriver(factory, poolSize, work -> {
                ensureRunning(factory);
                try (RedisConnection connection = factory.getConnection()) {
                    return work.apply(connection.getNativeConnection());
                }
            }));
        }
    }
}
