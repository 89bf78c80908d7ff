package lockfence;

import java.util.Objects;
import org.apache.commons.pool2.BasePooledObjectFactory;
import org.apache.commons.pool2.PooledObject;
import org.apache.commons.pool2.impl.DefaultPooledObject;
import org.springframework.data.redis.connection.RedisConnection;
import org.springframework.data.redis.connection.jedis.JedisConnectionFactory;
import redis.clients.jedis.Jedis;
import redis.clients.jedis.UnifiedJedis;

/** Finds the client or pool of Spring's factory without borrowing a connection. If it has neither, this makes connections. */
final class SpringJedis extends BasePooledObjectFactory<Jedis> {
    private static final HiddenField POOL =
            new HiddenField(() -> JedisConnectionFactory.class.getDeclaredField("pool"));

    private final JedisConnectionFactory factory;
    private volatile boolean isUnpooled;

    SpringJedis(JedisConnectionFactory factory) {
        this.factory = factory;
        pool(); // a missing field must fail here, and not look like an outage in a request
    }

    /** The factory must be running. */
    @SuppressWarnings("deprecation") // a factory can still be without a pool
    Object current() {
        Object known = isUnpooled ? this : pool();
        if (known != null) {
            return known;
        }
        try (RedisConnection connection = factory.getConnection()) {
            if (connection.getNativeConnection() instanceof UnifiedJedis client) {
                return client;
            }
        }
        isUnpooled = !factory.getUsePool();
        return isUnpooled ? this : Objects.requireNonNull(pool(), "the connection factory has stopped");
    }

    private Object pool() {
        return POOL.read(HiddenField.behindSpringProxy(factory));
    }

    @Override
    public Jedis create() {
        return (Jedis) factory.getConnection().getNativeConnection();
    }

    @Override
    public PooledObject<Jedis> wrap(Jedis jedis) {
        return new DefaultPooledObject<>(jedis);
    }

    @Override
    public void destroyObject(PooledObject<Jedis> made) {
        made.getObject().close();
    }
}
