package lockfence.conformance;

import static java.util.stream.Collectors.toSet;

import io.lettuce.core.RedisURI;
import java.time.Duration;
import java.util.List;
import java.util.Set;
import java.util.function.Consumer;
import lockfence.JedisLockfence;
import lockfence.LettuceLockfence;
import lockfence.LockEvent;
import lockfence.Lockfence;
import redis.clients.jedis.HostAndPort;
import redis.clients.jedis.UnifiedJedis;

/** A Lockfence on a driver's default settings. Closing it also closes the driver's client. */
public record Clients(Lockfence locks, Runnable closeClient) implements AutoCloseable {
    private static final String PRIMARY = "main";

    /** A server is {@code port} or {@code host:port}. */
    public static Clients connect(String driver, String topology, List<String> servers) {
        return connect(driver, topology, servers, null);
    }

    /** The observer may be null. */
    public static Clients connect(String driver, String topology, List<String> servers, Consumer<LockEvent> observer) {
        List<HostAndPort> addresses = servers.stream().map(Clients::address).toList();
        return driver.equals("lettuce") ? lettuce(topology, addresses, observer) : jedis(topology, addresses, observer);
    }

    static UnifiedJedis singleJedis(String server, boolean hasCache) {
        return hasCache
                ? JedisClients.Builders.withCache(address(server))
                : JedisClients.create("single", Set.of(address(server)));
    }

    private static HostAndPort address(String server) {
        return HostAndPort.from(server.contains(":") ? server : "127.0.0.1:" + server);
    }

    private static Clients lettuce(String topology, List<HostAndPort> addresses, Consumer<LockEvent> observer) {
        if (topology.equals("cluster")) {
            // The one setting that the README asks for: Lettuce waits this long for a node that hangs.
            var client = io.lettuce.core.cluster.RedisClusterClient.create(addresses.stream()
                    .map(node -> uri(node).withTimeout(Duration.ofSeconds(3)).build())
                    .toList());
            Lockfence locks = observer == null
                    ? LettuceLockfence.create(client)
                    : LettuceLockfence.createObserved(client, observer);
            return new Clients(locks, client::shutdown);
        }
        RedisURI.Builder uri = uri(addresses.get(0));
        if (topology.equals("sentinel")) {
            uri = RedisURI.builder().withSentinelMasterId(PRIMARY);
            for (HostAndPort sentinel : addresses) {
                uri.withSentinel(sentinel.getHost(), sentinel.getPort());
            }
        }
        var client = io.lettuce.core.RedisClient.create(uri.build());
        Lockfence locks =
                observer == null ? LettuceLockfence.create(client) : LettuceLockfence.createObserved(client, observer);
        return new Clients(locks, client::shutdown);
    }

    private static RedisURI.Builder uri(HostAndPort address) {
        return RedisURI.Builder.redis(address.getHost(), address.getPort());
    }

    private static Clients jedis(String topology, List<HostAndPort> addresses, Consumer<LockEvent> observer) {
        UnifiedJedis client = JedisClients.create(topology, addresses.stream().collect(toSet()));
        return new Clients(locksOn(client, observer), client::close);
    }

    static Lockfence locksOn(UnifiedJedis client, Consumer<LockEvent> observer) {
        return observer == null ? JedisLockfence.create(client) : JedisLockfence.createObserved(client, observer);
    }

    @Override
    public void close() {
        locks.close();
        closeClient.run();
    }
}
