package lockfence;

import static lockfence.kit.Checks.eventually;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.net.Socket;
import java.time.Duration;
import java.util.List;
import java.util.Optional;
import java.util.Set;
import java.util.concurrent.atomic.LongAccumulator;
import java.util.stream.Stream;
import lockfence.conformance.JedisClients;
import lockfence.kit.Proxy;
import lockfence.kit.Scenario;
import lockfence.kit.Server;
import lockfence.kit.Task;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;
import redis.clients.jedis.Connection;
import redis.clients.jedis.ConnectionPoolConfig;
import redis.clients.jedis.DefaultJedisClientConfig;
import redis.clients.jedis.HostAndPort;
import redis.clients.jedis.JedisPool;
import redis.clients.jedis.JedisSentinelPool;
import redis.clients.jedis.UnifiedJedis;
import redis.clients.jedis.providers.ClusterConnectionProvider;

/** What a failover does to the library's Jedis connections. */
class JedisFailoverTest extends Scenario {
    private static final LockOptions SHORT = LONG.ttl(Duration.ofSeconds(10));
    private static final int NO_TIMEOUT = 0;
    private static final int IDLE = 30;

    @ParameterizedTest
    @ValueSource(strings = {"sentinel", "sentinel pool", "cluster"})
    @SuppressWarnings("deprecation") // many programs still have a JedisSentinelPool
    void theLibrarysConnectionsFollowTheClientToANewPrimary(String topology) throws Exception {
        boolean isCluster = topology.equals("cluster");
        Task<Server> starting = Task.start(() -> isCluster ? clusterOfOne() : server());
        Server former = isCluster ? clusterOfOne() : server();
        Server next = starting.result();
        Server entry = isCluster ? former : own(Server.sentinelOf(former));
        UnifiedJedis client = topology.equals("sentinel pool") ? null : client(topology, entry.port(), NO_TIMEOUT);
        Lockfence locks = own(
                client == null
                        ? JedisLockfence.create(
                                own(new JedisSentinelPool("main", Set.of(Server.HOST + ":" + entry.port()))))
                        : JedisLockfence.create(client));
        takeAndRelease(locks, "{a}");
        if (isCluster) {
            learnSlots(client, next);
        } else {
            announce(entry, next);
        }
        eventually(() -> locks.tryAcquire("{a}", LONG.shared()).isPresent() && next.count("{a}", "holders") > 0);
    }

    @Test
    void renewalsThatHangAtTheFormerPrimaryDoNotStopTheNext() throws Exception {
        Server former = server("--repl-diskless-sync", "no");
        Server next = server("--replicaof", Server.HOST, String.valueOf(former.port()));
        eventually(() -> next.send("INFO", "replication").toString().contains("master_link_status:up"));
        // A pause for a slow or missing replica would refuse these tries, or last longer than their leases.
        for (Server server : List.of(former, next)) {
            server.send("CONFIG", "SET", "lockfence.replica-wait-ms", 0);
        }
        Server sentinel = own(Server.sentinelOf(former));
        Lockfence locks = own(JedisLockfence.create(client("sentinel", sentinel.port(), NO_TIMEOUT)));
        List<HeldLock> held = Stream.of("a", "b", "c", "d")
                .map(name -> locks.tryAcquire(name, SHORT).orElseThrow())
                .toList();
        eventually(() -> next.count("d", "holders") == 1);
        next.send("REPLICAOF", "NO", "ONE");
        former.send("CLIENT", "PAUSE", HOUR.toMillis(), "WRITE");
        eventually(() -> held.get(3).remaining().toSeconds() < 7);
        announce(sentinel, next);
        eventually(() -> held.stream().allMatch(lock -> lock.remaining().toSeconds() >= 7));
    }

    @ParameterizedTest
    @ValueSource(strings = {"jedis", "jedis without timeout", "jedis pool", "lettuce"})
    @SuppressWarnings("deprecation") // many programs still have a JedisPool
    void aHolderOutlastsAnyNumberOfDeadIdleConnections(String driver) throws Exception {
        Server server = server();
        Proxy address = own(new Proxy(server));
        Lockfence locks;
        if (driver.equals("lettuce")) {
            locks = connect(driver, "single", address.port());
        } else if (driver.equals("jedis pool")) {
            JedisPool pool = own(new JedisPool(Server.HOST, address.port()));
            locks = own(JedisLockfence.create(pool));
        } else {
            UnifiedJedis client = client("single", address.port(), driver.equals("jedis") ? 2000 : NO_TIMEOUT);
            locks = own(JedisLockfence.create(client));
        }
        if (driver.startsWith("jedis")) {
            openIdleConnections(locks, server, address, IDLE);
        }
        // With the longer TTL, the client's timeout comes before the library's patience ends.
        HeldLock lock = locks.acquire("a", driver.equals("jedis") ? LONG.ttl(Duration.ofSeconds(18)) : SHORT);
        address.silenceOpenConnections();
        server.send("CONFIG", "RESETSTAT");
        eventually(() -> server.statistic("cmdstat_lock.extend:calls=") > 0 || !lock.isHeld());
        assertTrue(lock.isHeld());
    }

    @Test
    void aTrialThatHangsInItsLoginDoesNotStopTheNext() throws Exception {
        Server server = server();
        Proxy address = own(new Proxy(server));
        Lockfence locks = own(JedisLockfence.create(client("single", address.port(), NO_TIMEOUT)));
        openIdleConnections(locks, server, address, IDLE);
        HeldLock lock = locks.acquire("a", LONG.ttl(Duration.ofSeconds(12)));
        var unused = address.swallow("SETNAME");
        address.silenceOpenConnections();
        server.send("CONFIG", "RESETSTAT");
        eventually(() -> server.statistic("cmdstat_lock.extend:calls=") > 0 || !lock.isHeld());
        assertTrue(lock.isHeld());
    }

    @ParameterizedTest
    @ValueSource(strings = {"paused writes", "slow server", "changed password"})
    void aSilentRenewalLeavesTheConnectionsAloneIfANewConnectionIsNoBetter(String trouble) throws Exception {
        Server server = server();
        Proxy address = own(new Proxy(server));
        Lockfence locks = own(JedisLockfence.create(client("single", address.port(), NO_TIMEOUT)));
        openIdleConnections(locks, server, address, 8);
        HeldLock lock = locks.acquire("a", LONG.ttl(Duration.ofSeconds(4)));
        List<Socket> connections = address.openSockets();
        switch (trouble) {
            case "paused writes" -> server.send("CLIENT", "PAUSE", HOUR.toMillis(), "WRITE");
            case "slow server" -> server.send("CLIENT", "PAUSE", HOUR.toMillis(), "ALL");
            default -> {
                server.send("CONFIG", "SET", "requirepass", "changed");
                address.delay("LOCK.EXTEND");
            }
        }
        eventually(() -> !lock.isHeld());
        assertTrue(connections.stream().noneMatch(Socket::isClosed));
    }

    @ParameterizedTest
    @ValueSource(booleans = {false, true})
    void aPauseOfWritesHoldsOneConnectionForEachLockAndOneForAll(boolean callersExtend) throws Exception {
        Server server = server();
        Lockfence locks = own(JedisLockfence.create(client("single", server.port(), NO_TIMEOUT)));
        // The TTLs differ, as if computed from a deadline. Below 8 s, all would have the same patience.
        Duration ttl = Duration.ofSeconds(8);
        List<HeldLock> held = Stream.of(1, 2, 3, 4)
                .map(number -> locks.tryAcquire("a" + number, LONG.ttl(ttl.plusMillis(number))))
                .map(Optional::orElseThrow)
                .toList();
        server.send("CLIENT", "PAUSE", HOUR.toMillis(), "WRITE");
        if (callersExtend) {
            held.forEach(lock -> Task.start(() -> lock.extend(LONG.ttl(ttl))));
        }
        LongAccumulator mostPaused = new LongAccumulator(Math::max, 0);
        eventually(() -> {
            mostPaused.accumulate(server.statistic("blocked_clients:"));
            return held.stream().noneMatch(HeldLock::isHeld);
        });
        // The server can see the next trial before the end of the last.
        assertTrue(mostPaused.get() <= held.size() + 2, mostPaused + " connections were paused");
    }

    private UnifiedJedis client(String topology, int port, int timeoutMs) {
        var config = DefaultJedisClientConfig.builder()
                .socketTimeoutMillis(timeoutMs)
                .clientName("test")
                .build();
        return own(JedisClients.create(
                topology, Set.of(new HostAndPort(Server.HOST, port)), config, new ConnectionPoolConfig()));
    }

    private void learnSlots(UnifiedJedis client, Server node) {
        var provider = (ClusterConnectionProvider) JedisInternals.sourceOf(client);
        provider.renewSlotCache(own(new Connection(Server.HOST, node.port())));
    }

    /** The message by which a sentinel hears that another one has completed a failover. */
    private static void announce(Server sentinel, Server primary) throws Exception {
        awaitSubscriber(sentinel);
        String address = Server.HOST + "," + primary.port();
        String hello = String.join(",", address, "a".repeat(40), "1", "main", address, "1");
        sentinel.send("PUBLISH", "__sentinel__:hello", hello);
    }
}
