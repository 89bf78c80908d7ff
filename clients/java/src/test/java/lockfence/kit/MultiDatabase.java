package lockfence.kit;

import io.lettuce.core.RedisClient;
import io.lettuce.core.RedisURI;
import io.lettuce.core.failover.api.DatabaseConfig;
import java.util.List;
import redis.clients.jedis.DefaultJedisClientConfig;
import redis.clients.jedis.HostAndPort;
import redis.clients.jedis.MultiDbClient;
import redis.clients.jedis.MultiDbConfig;
import redis.clients.jedis.UnifiedJedis;

/** Clients that switch between servers. A class of its own, because it cannot be loaded with old drivers. */
public final class MultiDatabase {
    private MultiDatabase() {}

    public static UnifiedJedis jedis(Server server) {
        HostAndPort address = new HostAndPort(Server.HOST, server.port());
        MultiDbConfig config = MultiDbConfig.builder()
                .database(address, 1, DefaultJedisClientConfig.builder().build())
                .build();
        return MultiDbClient.builder().multiDbConfig(config).build();
    }

    public static RedisClient lettuce(Server server) {
        DatabaseConfig database = DatabaseConfig.builder(RedisURI.create(Server.HOST, server.port()))
                .build();
        return (RedisClient) io.lettuce.core.failover.MultiDbClient.create(List.of(database));
    }
}
