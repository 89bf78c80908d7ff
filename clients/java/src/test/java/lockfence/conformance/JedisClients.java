package lockfence.conformance;

import java.util.Set;
import org.apache.commons.pool2.impl.GenericObjectPoolConfig;
import redis.clients.jedis.Connection;
import redis.clients.jedis.ConnectionPoolConfig;
import redis.clients.jedis.DefaultJedisClientConfig;
import redis.clients.jedis.HostAndPort;
import redis.clients.jedis.JedisClientConfig;
import redis.clients.jedis.RedisClient;
import redis.clients.jedis.RedisClusterClient;
import redis.clients.jedis.RedisSentinelClient;
import redis.clients.jedis.UnifiedJedis;
import redis.clients.jedis.builders.AbstractClientBuilder;
import redis.clients.jedis.csc.CacheConfig;

/** The usual clients of the Jedis on the class path. Tests are compiled with the newest, and also run on the oldest. */
public final class JedisClients {
    public static final boolean HAS_BUILDERS = UnifiedJedis.class.getResource("RedisClient.class") != null;

    private static final String PRIMARY = "main";
    private static final int DEFAULT_ATTEMPTS = 5;

    private JedisClients() {}

    public static UnifiedJedis single(int port) {
        return create("single", Set.of(new HostAndPort("127.0.0.1", port)));
    }

    public static UnifiedJedis fromUrl(String url) throws ReflectiveOperationException {
        return HAS_BUILDERS
                ? Builders.fromUrl(url)
                : UnifiedJedis.class.getConstructor(String.class).newInstance(url);
    }

    static UnifiedJedis create(String topology, Set<HostAndPort> servers) {
        return create(topology, servers, DefaultJedisClientConfig.builder().build(), new ConnectionPoolConfig());
    }

    public static UnifiedJedis create(
            String topology,
            Set<HostAndPort> servers,
            JedisClientConfig config,
            GenericObjectPoolConfig<Connection> pool) {
        if (HAS_BUILDERS) {
            return Builders.create(topology, servers, config, pool);
        }
        try {
            return (UnifiedJedis) construct(topology, servers, config, pool);
        } catch (ReflectiveOperationException failure) {
            throw new IllegalStateException("cannot make a client of this Jedis", failure);
        }
    }

    /** The newest Jedis no longer has all these classes. */
    private static Object construct(
            String topology,
            Set<HostAndPort> servers,
            JedisClientConfig config,
            GenericObjectPoolConfig<Connection> pool)
            throws ReflectiveOperationException {
        Class<?> configType = JedisClientConfig.class;
        Class<?> poolType = GenericObjectPoolConfig.class;
        JedisClientConfig defaults = DefaultJedisClientConfig.builder().build();
        return switch (topology) {
            case "cluster" ->
                Class.forName("redis.clients.jedis.JedisCluster")
                        .getConstructor(Set.class, configType, int.class, poolType)
                        .newInstance(servers, config, DEFAULT_ATTEMPTS, pool);
            case "sentinel" ->
                Class.forName("redis.clients.jedis.JedisSentineled")
                        .getConstructor(String.class, configType, poolType, Set.class, configType)
                        .newInstance(PRIMARY, config, pool, servers, defaults);
            case "single" ->
                Class.forName("redis.clients.jedis.JedisPooled")
                        .getConstructor(HostAndPort.class, configType, poolType)
                        .newInstance(servers.iterator().next(), config, pool);
            default -> throw new IllegalArgumentException("unknown topology " + topology);
        };
    }

    /** A class of its own, because it cannot be loaded with an old Jedis. */
    public static final class Builders {
        private Builders() {}

        public static AbstractClientBuilder<?, ? extends UnifiedJedis> of(String topology, Set<HostAndPort> servers) {
            return switch (topology) {
                case "cluster" -> RedisClusterClient.builder().nodes(servers);
                case "sentinel" ->
                    RedisSentinelClient.builder().masterName(PRIMARY).sentinels(servers);
                case "single" ->
                    RedisClient.builder().hostAndPort(servers.iterator().next());
                default -> throw new IllegalArgumentException("unknown topology " + topology);
            };
        }

        public static UnifiedJedis clusterWithAttempts(HostAndPort node, int attempts) {
            return RedisClusterClient.builder()
                    .nodes(Set.of(node))
                    .maxAttempts(attempts)
                    .build();
        }

        private static UnifiedJedis fromUrl(String url) {
            return RedisClient.create(url);
        }

        static UnifiedJedis withCache(HostAndPort server) {
            return RedisClient.builder()
                    .hostAndPort(server)
                    .clientConfig(DefaultJedisClientConfig.builder().resp3().build())
                    .cacheConfig(CacheConfig.builder().build())
                    .build();
        }

        private static UnifiedJedis create(
                String topology,
                Set<HostAndPort> servers,
                JedisClientConfig config,
                GenericObjectPoolConfig<Connection> pool) {
            var builder = of(topology, servers);
            builder.clientConfig(config);
            builder.poolConfig(pool);
            return builder.build();
        }
    }
}
