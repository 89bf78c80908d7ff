package lockfence;

import java.util.Objects;
import redis.clients.jedis.Jedis;
import redis.clients.jedis.UnifiedJedis;
import redis.clients.jedis.util.Pool;

/**
 * Creates a {@link Lockfence} from a Jedis client. Locks share your client's connection pool, and threads that wait for
 * a lock use only part of it.
 */
public final class JedisLockfence {
    private JedisLockfence() {}

    /**
     * Creates a {@code Lockfence} from a {@code RedisClient}, {@code RedisSentinelClient} or
     * {@code RedisClusterClient}, or an older equivalent such as {@code JedisPooled}. Close the result before you close
     * the client.
     */
    public static Lockfence create(UnifiedJedis client) {
        Objects.requireNonNull(client, "client");
        return new Lockfence(new JedisDriver(client, poolSize(client), work -> work.apply(client)));
    }

    /**
     * Creates a {@code Lockfence} from a {@code JedisPool} or {@code JedisSentinelPool}. Close the result before you
     * close the pool.
     */
    public static Lockfence create(Pool<Jedis> pool) {
        return new Lockfence(new JedisDriver(pool, pool.getMaxTotal(), work -> {
            try (Jedis jedis = pool.getResource()) {
                return work.apply(jedis);
            }
        }));
    }

    private static int poolSize(UnifiedJedis client) {
        return JedisInternals.poolsOf(client).stream()
                .findAny()
                .map(Pool::getMaxTotal)
                .orElse(JedisDriver.DEFAULT_POOL_SIZE);
    }
}
