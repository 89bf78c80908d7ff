package lockfence;

import org.springframework.data.redis.connection.RedisConnection;
import org.springframework.data.redis.connection.RedisConnectionFactory;
import org.springframework.data.redis.connection.jedis.JedisConnectionFactory;
import org.springframework.data.redis.connection.lettuce.LettuceConnectionFactory;

/** Makes a {@link Lockfence} on the driver behind Spring Data Redis, with the application's Redis settings. */
public final class SpringLockfence {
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

    /** Each driver has a class of its own, which is loaded only if the application has that driver. */
    private static final class OnLettuce {
        static Lockfence create(LettuceConnectionFactory factory) {
            // The factory makes a new client each time that it is started.
            return new Lockfence(new LettuceDriver(factory::getRequiredNativeClient));
        }
    }

    private static final class OnJedis {
        static Lockfence create(JedisConnectionFactory factory) {
            var pool = factory.getPoolConfig();
            int poolSize = pool == null ? JedisDriver.DEFAULT_POOL_SIZE : pool.getMaxTotal();
            return new Lockfence(new JedisDriver(factory, poolSize, work -> {
                try (RedisConnection connection = factory.getConnection()) {
                    return work.apply(connection.getNativeConnection());
                }
            }));
        }
    }
}
