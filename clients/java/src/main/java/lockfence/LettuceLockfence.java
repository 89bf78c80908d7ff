package lockfence;

import io.lettuce.core.AbstractRedisClient;
import io.lettuce.core.RedisClient;
import io.lettuce.core.cluster.RedisClusterClient;
import java.util.Objects;
import java.util.function.Consumer;

/**
 * Creates a {@link Lockfence} from a Lettuce client. The library uses your client to open its own connections when it
 * first needs them.
 */
public final class LettuceLockfence {
    private LettuceLockfence() {}

    /**
     * Creates a {@code Lockfence} for a single server or Sentinel. Close the result before you shut down the client.
     *
     * @param client a client that was created with a URI
     */
    public static Lockfence create(RedisClient client) {
        return on(client, Observer.NONE);
    }

    /**
     * Creates a {@code Lockfence} like {@link #create(RedisClient)}, which reports each wait and hold to an observer.
     *
     * @see LockEvent
     */
    public static Lockfence createObserved(RedisClient client, Consumer<? super LockEvent> observer) {
        return on(client, Observer.of(observer));
    }

    /** Creates a {@code Lockfence} for a cluster. Close the result before you shut down the client. */
    public static Lockfence create(RedisClusterClient client) {
        return on(client, Observer.NONE);
    }

    /**
     * Creates a {@code Lockfence} like {@link #create(RedisClusterClient)}, which reports each wait and hold to an observer.
     *
     * @see LockEvent
     */
    public static Lockfence createObserved(RedisClusterClient client, Consumer<? super LockEvent> observer) {
        return on(client, Observer.of(observer));
    }

    private static Lockfence on(AbstractRedisClient client, Observer observer) {
        Objects.requireNonNull(client, "client");
        if (client.getClass().getName().startsWith("io.lettuce.core.failover.")) {
            throw new IllegalArgumentException(
                    "a multi-database client cannot be used for locks or fences, because each"
                            + " process switches servers on its own, which allows two holders. Give lockfence a plain RedisClient");
        }
        return new Lockfence(new LettuceDriver(() -> client), observer);
    }
}
