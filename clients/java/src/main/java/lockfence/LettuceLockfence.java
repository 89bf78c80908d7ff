package lockfence;

import io.lettuce.core.AbstractRedisClient;
import io.lettuce.core.RedisClient;
import io.lettuce.core.cluster.RedisClusterClient;
import java.util.Objects;

/** Makes a {@link Lockfence} on Lettuce. It opens connections of its own with your client, when it first needs them. */
public final class LettuceLockfence {
    private LettuceLockfence() {}

    /** For one server or Sentinel. The client must have been created with a URI. */
    public static Lockfence create(RedisClient client) {
        return on(client);
    }

    public static Lockfence create(RedisClusterClient client) {
        return on(client);
    }

    private static Lockfence on(AbstractRedisClient client) {
        Objects.requireNonNull(client, "client");
        return new Lockfence(new LettuceDriver(() -> client));
    }
}
