package lockfence;

import java.util.Objects;
import java.util.function.Consumer;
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
        return on(client, Observer.NONE);
    }

    /**
     * Creates a {@code Lockfence} like {@link #create(UnifiedJedis)}, which reports each wait and hold to an observer.
     *
     * @see LockEvent
     */
    public static Lockfence createObserved(UnifiedJedis client, Consumer<? super LockEvent> observer) {
        return on(client, Observer.of(observer));
    }

    /**
     * Creates a {@code Lockfence} from a {@code JedisPool} or {@code JedisSentinelPool}. Close the result before you
     * close the pool.
     */
    public static Lockfence create(Pool<Jedis> pool) {
        return on(pool, Observer.NONE);
    }

    /**
     * Creates a {@code Lockfence} like {@link #create(Pool)}, which reports each wait and hold to an observer.
     *
     * @see LockEvent
     */
    public static Lockfence createObserved(Pool<Jedis> pool, Consumer<? super LockEvent> observer) {
        return on(pool, Observer.of(observer));
    }

    private static Lockfence on(UnifiedJedis client, Observer observer) {
        Objects.requireNonNull(client, "client");
        JedisDriver.checkVersion();
        return new Lockfence(new JedisDriver(client, poolSize(client), work -> work.apply(client)), observer);
    }

    private static Lockfence on(Pool<Jedis> pool, Observer observer) {
        JedisDriver.checkVersion();
        JedisDriver driver = new JedisDriver(pool, pool.getMaxTotal(), work -> {
            try (Jedis jedis = pool.getResource()) {
                return work.apply(jedis);
            }
        });
        return new Lockfence(driver, observer);
    }

    private static int poolSize(UnifiedJedis client) {
        return JedisInternals.poolsOf(client).stream()
                .findAny()
                .map(Pool::getMaxTotal)
                .orElse(JedisDriver.DEFAULT_POOL_SIZE);
    }
}
