package lockfence;

import java.time.Duration;
import java.util.Deque;
import java.util.concurrent.ConcurrentLinkedDeque;
import java.util.function.BooleanSupplier;
import java.util.function.Function;
import org.apache.commons.pool2.PooledObject;
import org.apache.commons.pool2.PooledObjectFactory;
import redis.clients.jedis.Connection;
import redis.clients.jedis.Jedis;
import redis.clients.jedis.exceptions.JedisConnectionException;
import redis.clients.jedis.util.Pool;

/**
 * The library's own connections to one primary. They come from the factory of the user's pool, and so have its settings.
 * A request never waits for one, because {@link JedisDriver} limits how many requests are open.
 *
 * <p>A {@code GenericObjectPool} will not do: in commons-pool2 2.13, the thread that discards a broken connection also
 * opens its replacement. If the server hangs, a failed request would wait for a second timeout.
 *
 * @param <T> a {@code Connection} or a {@code Jedis}
 */
final class JedisConnections<T> {
    private static final Duration IDLE_TIME = Duration.ofSeconds(30);

    private record Idle<T>(PooledObject<T> made, Deadline expires) {}

    private final PooledObjectFactory<T> factory;
    private final BooleanSupplier isClientClosed;
    private final boolean testsOnBorrow;
    /** The latest is first, so that those which are not needed expire. */
    private final Deque<Idle<T>> idle = new ConcurrentLinkedDeque<>();

    private volatile boolean isClosed;

    JedisConnections(Pool<T> users) {
        this(users.getFactory(), users::isClosed, users.getTestOnBorrow());
    }

    JedisConnections(PooledObjectFactory<T> factory) {
        this(factory, () -> false, false);
    }

    private JedisConnections(PooledObjectFactory<T> factory, BooleanSupplier isClientClosed, boolean testsOnBorrow) {
        this.factory = factory;
        this.isClientClosed = isClientClosed;
        this.testsOnBorrow = testsOnBorrow;
    }

    /** Whether the user's pool is closed, by the application or because of a failover. */
    boolean isRetired() {
        return isClientClosed.getAsBoolean();
    }

    /** If the connection breaks, the idle ones are closed too: after a restart or a failover, each would fail a request. */
    <R> R use(Function<Connection, R> work) {
        PooledObject<T> made = borrow();
        Connection connection = connectionOf(made);
        boolean isSound = false;
        try {
            R result = work.apply(connection);
            isSound = !connection.isBroken();
            return result;
        } catch (RuntimeException failure) {
            isSound = !connection.isBroken();
            throw failure;
        } finally {
            if (isSound) {
                giveBack(made);
            } else {
                destroy(made);
                closeIdle();
            }
        }
    }

    /** Opens a connection for this work alone. */
    <R> R useNew(Function<Connection, R> work) {
        PooledObject<T> made = open();
        try {
            return work.apply(connectionOf(made));
        } finally {
            destroy(made);
        }
    }

    void closeIdle() {
        for (Idle<T> next = idle.poll(); next != null; next = idle.poll()) {
            destroy(next.made);
        }
    }

    boolean needsSweep() {
        return isRetired() || isExpired(idle.peekLast());
    }

    void closeExpired() {
        for (Idle<T> oldest = idle.peekLast(); isExpired(oldest); oldest = idle.peekLast()) {
            if (idle.removeLastOccurrence(oldest)) {
                destroy(oldest.made);
            }
        }
    }

    /** A later request still works, but its connection is not kept. */
    void close() {
        isClosed = true;
        closeIdle();
    }

    private boolean isExpired(Idle<T> oldest) {
        return oldest != null && oldest.expires.hasPassed();
    }

    private PooledObject<T> borrow() {
        if (isRetired()) {
            throw new JedisConnectionException("the client's pool is closed");
        }
        Idle<T> latest = idle.poll();
        if (latest == null) {
            return open();
        }
        if (!testsOnBorrow || factory.validateObject(latest.made)) {
            return latest.made;
        }
        destroy(latest.made);
        closeIdle();
        return open();
    }

    private PooledObject<T> open() {
        PooledObject<T> made = null;
        try {
            made = factory.makeObject();
            factory.activateObject(made);
            return made;
        } catch (Exception failure) {
            if (made != null) {
                destroy(made);
            }
            throw failure instanceof RuntimeException unchecked ? unchecked : new JedisConnectionException(failure);
        }
    }

    private void giveBack(PooledObject<T> made) {
        try {
            factory.passivateObject(made); // this sends a renewed login token
        } catch (Exception failure) {
            destroy(made);
            return;
        }
        idle.push(new Idle<>(made, Deadline.after(IDLE_TIME)));
        if (isClosed) {
            closeIdle();
        }
    }

    private void destroy(PooledObject<T> made) {
        try {
            factory.destroyObject(made);
        } catch (Exception broken) {
            // Jedis closes the socket anyway, and the request has its own outcome.
        }
    }

    private static Connection connectionOf(PooledObject<?> made) {
        return made.getObject() instanceof Jedis jedis ? jedis.getConnection() : (Connection) made.getObject();
    }
}
