package lockfence;

import java.util.Arrays;
import java.util.Set;
import org.apache.commons.pool2.PooledObjectFactory;
import redis.clients.jedis.HostAndPort;
import redis.clients.jedis.JedisClusterInfoCache;
import redis.clients.jedis.UnifiedJedis;
import redis.clients.jedis.providers.ClusterConnectionProvider;
import redis.clients.jedis.providers.PooledConnectionProvider;
import redis.clients.jedis.providers.SentineledConnectionProvider;
import redis.clients.jedis.util.Pool;

/** Finds the pools behind a client, which Jedis shows only to reflection, and refuses a client that hides its server. */
final class JedisInternals {
    private static final String CURE = ". Give lockfence a plain client for one server, Sentinel or a cluster,"
            + " such as RedisClient or JedisPooled";
    private static final Set<String> LENDING_METHODS = Set.of("getResource", "borrowObject", "getConnection");

    private static final HiddenField PROVIDER = new HiddenField(() -> UnifiedJedis.class.getDeclaredField("provider"));
    private static final HiddenField SENTINELS_POOL =
            new HiddenField(() -> SentineledConnectionProvider.class.getDeclaredField("pool"));
    private static final HiddenField CLUSTERS_MAP =
            new HiddenField(() -> ClusterConnectionProvider.class.getDeclaredField("cache"));

    private JedisInternals() {}

    /** Where a client gets its connections: a {@code ConnectionProvider}, a {@code Pool} or a factory of connections. */
    static Object sourceOf(Object client) {
        Object target = HiddenField.behindSpringProxy(client);
        if (!(target instanceof UnifiedJedis)) {
            return target;
        }
        Object provider = PROVIDER.read(target);
        if (provider == null) {
            throw new IllegalArgumentException("this Jedis client is a proxy or has no connection pool" + CURE);
        }
        return provider;
    }

    static void checkSupported(Object source) {
        if (source instanceof PooledObjectFactory) {
            return;
        }
        String name = source.getClass().getName();
        if (name.startsWith("redis.clients.jedis.") && name.contains(".Multi")) {
            throw new IllegalArgumentException(
                    "a multi-database client cannot be used for locks or fences, because each"
                            + " process switches servers on its own, which allows two holders" + CURE);
        }
        boolean isKnown = source instanceof Pool
                || source instanceof PooledConnectionProvider
                || source instanceof SentineledConnectionProvider
                || source instanceof ClusterConnectionProvider;
        if (!isKnown || lendsInItsOwnWay(source)) {
            throw new IllegalArgumentException(
                    "lockfence opens its own connections, and cannot tell where those of " + name + " lead" + CURE);
        }
        // A missing field must fail here, and not look like an outage in a request.
        if (source instanceof ClusterConnectionProvider) {
            CLUSTERS_MAP.read(source);
        } else {
            poolOf(source);
        }
    }

    /** Such a subclass could select another database or server. */
    private static boolean lendsInItsOwnWay(Object source) {
        return Arrays.stream(source.getClass().getMethods())
                .filter(method -> LENDING_METHODS.contains(method.getName()))
                .map(method -> method.getDeclaringClass().getPackageName())
                .anyMatch(origin -> !origin.startsWith(UnifiedJedis.class.getPackageName())
                        && !origin.startsWith(PooledObjectFactory.class.getPackageName()));
    }

    /** The current pool of a source that is not a cluster's. */
    static Pool<?> poolOf(Object source) {
        if (source instanceof SentineledConnectionProvider) {
            return (Pool<?>) SENTINELS_POOL.read(source);
        }
        return source instanceof PooledConnectionProvider provider ? provider.getPool() : (Pool<?>) source;
    }

    /** For a node that a redirection names. The public way to add one also borrows a connection. */
    static Pool<?> addNode(ClusterConnectionProvider cluster, HostAndPort node) {
        return ((JedisClusterInfoCache) CLUSTERS_MAP.read(cluster)).setupNodeIfNotExist(node);
    }
}
