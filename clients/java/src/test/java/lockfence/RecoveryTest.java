package lockfence;

import static lockfence.kit.Checks.eventually;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertInstanceOf;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;
import static org.junit.jupiter.api.Assumptions.assumeTrue;

import io.lettuce.core.cluster.ClusterClientOptions;
import io.lettuce.core.cluster.RedisClusterClient;
import java.time.Duration;
import java.util.List;
import java.util.Set;
import java.util.concurrent.TimeUnit;
import java.util.stream.IntStream;
import lockfence.conformance.JedisClients;
import lockfence.kit.EachDriver;
import lockfence.kit.Proxy;
import lockfence.kit.Scenario;
import lockfence.kit.Server;
import lockfence.kit.Task;
import lockfence.kit.Tuned;
import lockfence.kit.Tuned.Option;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.CsvSource;
import redis.clients.jedis.ConnectionPoolConfig;
import redis.clients.jedis.DefaultJedisClientConfig;
import redis.clients.jedis.HostAndPort;
import redis.clients.jedis.JedisPool;
import redis.clients.jedis.JedisPoolConfig;

/** Servers that stall, die or move, with clients on their default options. */
class RecoveryTest extends Scenario {
    /** Far more than the library needs, and less than Lettuce waits for a node that hangs. */
    private static final LockOptions SOON = LONG.maxWait(Duration.ofSeconds(20));

    @ParameterizedTest
    @CsvSource({
        "lettuce, dies, {a}", "lettuce, dies, {b}", "lettuce, hangs, {a}", "lettuce, hangs, {b}",
        "jedis, dies, {a}", "jedis, dies, {b}", "jedis, hangs, {a}", "jedis, hangs, {b}"
    })
    void theFirstTryFindsAClustersNewPrimary(String driver, String fault, String usedBefore) throws Exception {
        List<Server> nodes = cluster();
        Server failing = nodes.get(0);
        Server next = nodes.get(1);
        Lockfence locks =
                own(new Tuned(driver, "cluster").connect(failing.port())).locks();
        locks.acquire(usedBefore).close();
        if (fault.equals("dies")) {
            failing.kill();
        } else {
            failing.pause();
        }
        takeOverSlotOfA(next);
        locks.tryAcquire("{a}", LONG).orElseThrow().write("{a}key", 1);
        assertEquals("1", next.send("GET", "{a}key"));
    }

    /** Lettuce reads this option after it has shown a new map of slots, and before it routes by it. */
    private static final class SlowToRoute extends ClusterClientOptions {
        private static final long serialVersionUID = 1;

        SlowToRoute() {
            super(ClusterClientOptions.create());
        }

        @Override
        public boolean isCloseStaleConnections() {
            Deadline.after(Duration.ofMillis(100)).sleepUninterruptibly();
            return true;
        }
    }

    @Test
    void theSecondAttemptWaitsUntilLettuceRoutesByTheNewMap() throws Exception {
        List<Server> nodes = cluster();
        RedisClusterClient client = lettuceThatBacksOff(nodes.get(0).port());
        client.setOptions(new SlowToRoute());
        Lockfence locks = own(LettuceLockfence.create(client));
        locks.acquire("{b}").close();
        nodes.get(0).pause();
        takeOverSlotOfA(nodes.get(1));
        locks.tryAcquire("{a}", LONG).orElseThrow().write("{a}key", 1);
        assertEquals("1", nodes.get(1).send("GET", "{a}key"));
    }

    private static void takeOverSlotOfA(Server node) {
        node.send("CONFIG", "SET", "cluster-require-full-coverage", "no", "cluster-node-timeout", HOUR.toMillis());
        node.send("CLUSTER", "SETSLOT", node.send("CLUSTER", "KEYSLOT", "{a}"), "NODE", node.send("CLUSTER", "MYID"));
    }

    @EachDriver
    void aWriteThatMayHaveRunDoesNotFollowToTheNewPrimary(String driver) throws Exception {
        List<Server> nodes = cluster();
        HeldLock lock = connect(driver, "cluster", nodes.get(1).port()).acquire("{a}", LONG);
        nodes.get(0).pause();
        takeOverSlotOfA(nodes.get(1));
        var failure = assertThrows(LockfenceException.class, () -> lock.call("INCR", "{a}n"));
        assertTrue(assertInstanceOf(UnavailableException.class, failure).mayHaveRun());
        assertEquals(0, nodes.get(1).statistic("cmdstat_fence.call:calls="));
    }

    @ParameterizedTest
    @CsvSource({"5, LOCK.ACQUIRE", "5, LOCK.INFO", "5, FENCE.CHECK", "6, LOCK.INFO"})
    void theAttemptsOfJedisDoNotRepeatARequestInAStall(int attempts, String command) throws Exception {
        assumeTrue(JedisClients.HAS_BUILDERS);
        Server server = clusterOfOne();
        Proxy proxy = own(new Proxy(server));
        server.send("CONFIG", "SET", "cluster-announce-port", proxy.port());
        HostAndPort node = new HostAndPort(Server.HOST, proxy.port());
        Lockfence locks = own(JedisLockfence.create(own(JedisClients.Builders.clusterWithAttempts(node, attempts))));
        HeldLock lock = locks.acquire("a", LONG);
        // The proxy swallows one request, so a second attempt succeeds.
        var unused = proxy.swallow(command.equals("FENCE.CHECK") ? "*3\r\n$11\r\nFENCE.CHECK" : command);
        switch (command) {
            case "LOCK.ACQUIRE" -> assertFalse(succeeds(() -> locks.tryAcquire("b")));
            case "LOCK.INFO" -> assertFalse(succeeds(() -> locks.info("a")));
            case "FENCE.CHECK" -> assertFalse(succeeds(lock::check));
            default -> throw new IllegalArgumentException(command);
        }
    }

    @Test
    void aClustersNodeIsUsedAgainAlthoughLettuceBacksOff() throws Exception {
        Server server = clusterOfOne();
        Proxy proxy = own(new Proxy(server));
        server.send("CONFIG", "SET", "cluster-announce-port", proxy.port());
        Lockfence locks = own(LettuceLockfence.create(lettuceThatBacksOff(proxy.port())));
        HeldLock held = locks.acquire("a", LONG);
        proxy.setDown(true);
        eventually(() -> !succeeds(held::check));
        proxy.setDown(false);
        locks.acquire("b", SOON);
        assertTrue(held.write("{a}key", 1));
    }

    @ParameterizedTest
    @CsvSource({"lettuce", "jedis", "jedis pool"})
    @SuppressWarnings("deprecation") // many programs still have a JedisPool
    void locksFollowASwitchBehindOneAddress(String driver) throws Exception {
        Server former = server();
        Server next = server();
        Proxy address = own(new Proxy(former));
        Lockfence locks;
        if (driver.equals("jedis")) {
            ConnectionPoolConfig size = new ConnectionPoolConfig();
            size.setMaxTotal(-1);
            var config = DefaultJedisClientConfig.builder().build();
            var client = own(
                    JedisClients.create("single", Set.of(new HostAndPort(Server.HOST, address.port())), config, size));
            locks = own(JedisLockfence.create(client));
        } else if (driver.equals("jedis pool")) {
            JedisPool pool = own(new JedisPool(new JedisPoolConfig(), Server.HOST, address.port()));
            locks = own(JedisLockfence.create(pool));
        } else {
            locks = connect(driver, "single", address.port());
        }
        if (driver.startsWith("jedis")) {
            openIdleConnections(locks, former, address, 12);
        }
        former.send("REPLICAOF", Server.HOST, next.port());
        address.moveTo(next);
        List<Task<HeldLock>> tries = IntStream.range(0, 4)
                .mapToObj(number ->
                        Task.start(() -> locks.tryAcquire("a" + number, LONG).orElseThrow()))
                .toList();
        for (int number = 0; number < tries.size(); number++) {
            assertEquals(tries.get(number).result().token(), next.count("a" + number, "token"));
        }
    }

    @ParameterizedTest
    @CsvSource({"lettuce, single", "lettuce, cluster", "jedis, single", "jedis, cluster"})
    void aCrowdLearnsOfAStallTogether(String driver, String topology) throws Exception {
        Server server = topology.equals("cluster") ? clusterOfOne() : server();
        Lockfence locks = connect(driver, topology, server.port());
        server.pause();
        List<Task<Boolean>> crowd = IntStream.range(0, 200)
                .mapToObj(number -> Task.start(() -> locks.getLock("a" + number).tryLock(200, TimeUnit.MILLISECONDS)))
                .toList();
        long start = System.nanoTime();
        crowd.forEach(task -> assertInstanceOf(UnavailableException.class, task.failure()));
        assertTrue(Duration.ofNanos(System.nanoTime() - start).toSeconds() < 9, "the turnstile waits for 10 s");
        server.resume();
    }

    @ParameterizedTest
    @CsvSource({"single, false", "single, true", "cluster, false"})
    void aReplyMayTakeLongerThanLettucesCommandTimeout(String topology, boolean isTraced) throws Exception {
        Server server = topology.equals("cluster") ? clusterOfOne() : server();
        Tuned client = isTraced
                ? new Tuned("lettuce", topology, Option.TIMEOUT_500_MS, Option.TRACING)
                : new Tuned("lettuce", topology, Option.TIMEOUT_500_MS);
        HeldLock lock = own(client.connect(server.port())).locks().acquire("{a}", LONG);
        lock.transaction(tx -> {});
        server.send("CLIENT", "PAUSE", 900);
        assertEquals(
                List.of(1L, "1"), lock.transaction(tx -> tx.call("INCR", "{a}n").call("GET", "{a}n")));
        server.send("LOCK.BREAK", "{a}");
        server.send("CLIENT", "PAUSE", 900);
        assertThrows(FencedException.class, () -> lock.write("{a}n", 0));
    }

    @ParameterizedTest
    @CsvSource({"lettuce, single", "lettuce, cluster", "jedis, single", "jedis, cluster"})
    void aFarServerGrantsAFirstTryAndRenewsIt(String driver, String topology) throws Exception {
        Server server = topology.equals("cluster") ? clusterOfOne() : server();
        connect(driver, topology, server.port()); // loads the classes, which is slow on a busy machine
        Proxy far = own(new Proxy(server, Duration.ofMillis(400)));
        server.send("CONFIG", "SET", "cluster-announce-port", far.port());
        Lockfence locks = own(new Tuned(driver, topology).connect(far.port())).locks();
        HeldLock lock = locks.tryAcquire("a").orElseThrow();
        assertTrue(lock.write("{a}key", 1));
        eventually(() -> server.statistic("cmdstat_lock.extend:calls=") > 0);
        lock.close();
        assertEquals(0, server.count("a", "holders"));
    }
}
