package lockfence;

import static java.nio.charset.StandardCharsets.UTF_8;
import static lockfence.kit.Checks.assertContains;
import static lockfence.kit.Checks.eventually;
import static org.junit.jupiter.api.Assertions.assertArrayEquals;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertNull;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;
import static org.junit.jupiter.api.Assumptions.assumeTrue;

import java.time.Duration;
import java.util.Arrays;
import java.util.List;
import java.util.Set;
import java.util.concurrent.Future;
import lockfence.conformance.JedisClients;
import lockfence.kit.EachDriver;
import lockfence.kit.Proxy;
import lockfence.kit.Scenario;
import lockfence.kit.Server;
import lockfence.kit.Tuned;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.function.Executable;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.CsvSource;
import redis.clients.jedis.ConnectionPoolConfig;
import redis.clients.jedis.DefaultJedisClientConfig;
import redis.clients.jedis.HostAndPort;

class WritingTest extends Scenario {
    @EachDriver
    void aStaleWriteIsRejected(String driver) throws Exception {
        Server server = server();
        HeldLock lock = connect(driver, server).acquire("a", LONG);
        assertTrue(lock.write("key", "first"));
        lock.check();
        server.send("LOCK.BREAK", "a");
        assertThrows(FencedException.class, () -> lock.write("key", "late"));
        assertFalse(lock.isHeld());
        assertThrows(FencedException.class, () -> lock.call("DEL", "key"));
        assertThrows(FencedException.class, () -> lock.transaction(tx -> tx.write("key", "late")));
        assertThrows(FencedException.class, lock::check);
        assertEquals("first", server.send("GET", "key"));
    }

    @EachDriver
    void everyWriteTakesAnExpiryAndOneValue(String driver) throws Exception {
        Server server = server();
        Lockfence locks = connect(driver, server);
        HeldLock lock = locks.acquire("a", LONG);
        HeldLock group = locks.acquireAll(List.of("b", "c"), LONG);
        assertTrue(lock.write("lock", "nx", HOUR));
        assertTrue(group.write("group", "nx", HOUR));
        assertTrue(lock.fence(locks).write("fence", "nx", HOUR));
        assertTrue(group.fence(locks).write("fences", "nx", HOUR, "NX"));
        lock.transaction(tx -> tx.write("transaction", "nx", HOUR));

        assertFalse(lock.write("lock", "other", HOUR, "NX"));
        assertContains(
                "expiry", assertThrows(IllegalArgumentException.class, () -> lock.write("lock", 1, Duration.ZERO)));
        assertThrows(IllegalArgumentException.class, () -> lock.write("lock", List.of("other", "XX")));
        assertThrows(IllegalArgumentException.class, () -> lock.write("lock", new String[] {"other", "XX"}));
        for (String key : List.of("lock", "group", "fence", "fences", "transaction")) {
            assertEquals("nx", server.send("GET", key));
            assertEquals(1, Math.round((Long) server.send("PTTL", key) / (double) HOUR.toMillis()), key);
        }
    }

    @EachDriver
    void repliesOfEveryShapeComeBack(String driver) throws Exception {
        HeldLock lock = connect(driver, server()).acquire("a", LONG);
        assertTrue(lock.write("text", "ü".getBytes(UTF_8), "EX", 60));
        assertFalse(lock.write("text", "other", "NX"));
        assertEquals(1L, lock.call("HSET", "hash", "field", 1.5));
        assertEquals(List.of("field", "1.5"), lock.call("HGETALL", "hash"));
        assertEquals(Arrays.asList("ü", null), lock.call("MGET", "text", "none"));
        assertEquals(
                Arrays.asList(List.of(), List.of("0", List.of("field", "1.5")), null, "OK"),
                lock.transaction(tx -> tx.call("LRANGE", "none", 0, -1)
                        .call("HSCAN", "hash", 0)
                        .call("GET", "none")
                        .write("key", 1)));
        lock.close();
        assertThrows(IllegalStateException.class, () -> lock.write("key", 2));
    }

    @EachDriver
    void aReplyThatIsNotTextKeepsItsBytes(String driver) throws Exception {
        HeldLock lock = connect(driver, server()).acquire("a", LONG);
        byte[] binary = {(byte) 0xAC, (byte) 0xED, 0, 5};
        String replacement = String.valueOf((char) 0xFFFD);
        lock.call("RPUSH", "list", binary, replacement, binary);
        assertArrayEquals(binary, (byte[]) lock.call("LPOP", "list"));
        List<?> rest =
                (List<?>) lock.transaction(tx -> tx.call("LPOP", "list", 2)).get(0);
        assertEquals(replacement, rest.get(0));
        assertArrayEquals(binary, (byte[]) rest.get(1));
    }

    @EachDriver
    void aWriteThatOutlastsTheClientsTimeoutIsResetToo(String driver) throws Exception {
        Proxy proxy = own(new Proxy(server()));
        Tuned client = new Tuned(driver, "single", Tuned.Option.TIMEOUT_500_MS, Tuned.Option.TRACING);
        HeldLock lock = own(client.connect(proxy.port())).locks().acquire("a", LONG);
        Future<Boolean> wasReset = proxy.swallow("INCR");
        assertTrue(assertThrows(UnavailableException.class, () -> lock.call("INCR", "n"))
                .mayHaveRun());
        assertTrue(wasReset.get());
    }

    @EachDriver
    void aGroupWritesOnlyWhileAllItsTokensAreValid(String driver) throws Exception {
        Server server = server();
        HeldLock both = connect(driver, server).acquireAll(List.of("a", "b"), LONG);
        assertEquals(1L, both.call("INCR", "n"));
        server.send("LOCK.BREAK", "b");
        assertThrows(FencedException.class, () -> both.write("n", 7));
        assertThrows(LockLostException.class, both::close);
        assertEquals("1", server.send("GET", "n"));
        assertEquals(0, server.count("a", "holders"));
    }

    @EachDriver
    void aGroupSaysWhyOneCommandNeedsOneSlotAndScripts(String driver) throws Exception {
        Server server = clusterOfOne();
        Lockfence locks = connect(driver, "cluster", server.port());
        HeldLock apart = locks.acquireAll(List.of("{a}", "{b}"), LONG);
        HeldLock together = locks.acquireAll(List.of("{a}1", "{a}2"), LONG);
        assertNull(together.call("GET", "{a}key"));
        var twoSlots = assertThrows(LockfenceException.class, () -> apart.call("GET", "{a}key"));
        assertTrue(twoSlots.getMessage().matches("CROSSSLOT .*a group.*braces in all locks.*"), twoSlots.getMessage());
        server.send("ACL", "SETUSER", "default", "-evalsha");
        var forbidden = assertThrows(LockfenceException.class, () -> together.write("{a}key", 1));
        assertTrue(forbidden.getMessage().matches("NOPERM .*a group.*transaction.*"), forbidden.getMessage());
    }

    @EachDriver
    void aTransactionThatHasHalfRunSaysSo(String driver) throws Exception {
        Server server = server();
        HeldLock lock = connect(driver, server).acquire("a", LONG);
        var partly = assertThrows(
                PartlyAppliedException.class,
                () -> lock.transaction(tx -> tx.write("key", "text").call("LPOP", "key")));
        assertEquals(2, partly.failedCommand());
        assertContains("WRONGTYPE", partly);
        assertTrue(lock.isHeld());
    }

    @ParameterizedTest
    @CsvSource({"lettuce, single", "lettuce, cluster", "jedis, single", "jedis, cluster"})
    void aWriteWhoseReplyIsLostIsNotSentAgain(String driver, String topology) throws Exception {
        boolean isCluster = topology.equals("cluster");
        Server server = server("--cluster-enabled", isCluster ? "yes" : "no");
        Proxy proxy = own(new Proxy(server));
        if (isCluster) {
            server.send("CONFIG", "SET", "cluster-announce-ip", Server.HOST, "cluster-announce-port", proxy.port());
            server.send("CLUSTER", "ADDSLOTSRANGE", 0, 16383);
            awaitCluster(server);
        }
        HeldLock lock = connect(driver, topology, proxy.port()).acquire("{a}", LONG);
        lock.transaction(tx -> tx.write("{a}n", 0));
        List<Executable> writes =
                List.of(() -> lock.call("INCR", "{a}n"), () -> lock.transaction(tx -> tx.call("INCR", "{a}n")));
        for (Executable write : writes) {
            proxy.loseReplyOf("INCR");
            assertTrue(assertThrows(UnavailableException.class, write).mayHaveRun());
            eventually(() -> succeeds(lock::check));
        }
        assertEquals("2", lock.call("GET", "{a}n"));
    }

    /** Each direction takes at least 3 s, which is longer than a short request may. */
    @ParameterizedTest
    @CsvSource({"single", "cluster"})
    void aLargeValueCrossesASlowLinkWithLettuce(String topology) throws Exception {
        Server server = topology.equals("cluster") ? clusterOfOne() : server();
        Proxy proxy = own(new Proxy(server));
        server.send("CONFIG", "SET", "cluster-announce-port", proxy.port());
        Lockfence locks =
                own(new Tuned("lettuce", topology).connect(proxy.port())).locks();
        String report = "x".repeat(150 * 16_384);
        try (HeldLock lock = locks.acquire("{a}", LONG)) {
            proxy.limitSpeed(Duration.ofMillis(20));
            assertTrue(lock.write("{a}report", report));
            assertTrue(report.equals(lock.call("GET", "{a}report")));
        }
        assertEquals(0, server.count("{a}", "holders"));
    }

    @Test
    void aLargeWriteIsResetAfterTheTimeoutOfLettucesClient() throws Exception {
        Proxy proxy = own(new Proxy(server()));
        Tuned client = new Tuned("lettuce", "single", Tuned.Option.TIMEOUT_500_MS);
        HeldLock lock = own(client.connect(proxy.port())).locks().acquire("a", LONG);
        Future<Boolean> wasReset = proxy.swallow("APPEND");
        assertTrue(assertThrows(UnavailableException.class, () -> lock.call("APPEND", "report", new byte[100_000]))
                .mayHaveRun());
        assertTrue(wasReset.get());
    }

    @EachDriver
    void theSocketOfAWriteThatTimesOutIsReset(String driver) throws Exception {
        Server server = server();
        Proxy proxy = own(new Proxy(server));
        HeldLock lock = connect(driver, "single", proxy.port()).acquire("a", LONG);
        Future<Boolean> wasReset = proxy.swallow("INCR");
        assertThrows(UnavailableException.class, () -> lock.call("INCR", "n"));
        assertTrue(wasReset.get());
        eventually(() -> succeeds(lock::check));
        assertNull(server.send("GET", "n"));
    }

    /** The former primary answers this client's reads, so only a write learns of the failover. */
    @Test
    void aWriteFollowsAPlannedFailoverAlthoughJedisMayReadFromReplicas() throws Exception {
        assumeTrue(JedisClients.HAS_BUILDERS, "the oldest Jedis cannot read from replicas");
        Server next = server("--cluster-enabled", "yes", "--repl-diskless-sync", "no");
        Server former = clusterOfOne();
        former.send("CONFIG", "SET", "repl-diskless-sync", "no");
        Object bus = ((List<?>) former.send("CONFIG", "GET", "cluster-port")).get(1);
        former.send("CLUSTER", "SET-CONFIG-EPOCH", 1); // after a collision of epochs, the takeover could lose
        next.send("CLUSTER", "MEET", Server.HOST, former.port(), bus);
        eventually(() -> succeeds(() -> next.send("CLUSTER", "REPLICATE", former.send("CLUSTER", "MYID"))));
        var config = DefaultJedisClientConfig.builder()
                .readOnlyForRedisClusterReplicas()
                .build();
        var nodes = Set.of(new HostAndPort(Server.HOST, former.port()));
        var client = own(JedisClients.create("cluster", nodes, config, new ConnectionPoolConfig()));
        HeldLock lock = own(JedisLockfence.create(client)).acquire("{a}", LONG);
        eventually(() -> next.send("DBSIZE").equals(former.send("DBSIZE")));
        next.send("CLUSTER", "FAILOVER", "TAKEOVER");
        eventually(() -> former.send("INFO", "replication").toString().contains("master_link_status:up"));
        awaitCluster(next);
        assertEquals(1L, lock.call("INCR", "{a}n"));
        assertEquals("1", next.send("GET", "{a}n"));
    }

    @EachDriver
    void aWriteFollowsItsSlotToAnotherNode(String driver) throws Exception {
        List<Server> nodes = cluster();
        Server from = nodes.get(0);
        Server to = nodes.get(1);
        Lockfence locks = connect(driver, "cluster", from.port());
        HeldLock lock = locks.acquire("{d}", LONG);
        lock.write("{d}asked", 0);
        Object slot = from.send("CLUSTER", "KEYSLOT", "{d}");
        Object target = to.send("CLUSTER", "MYID");
        to.send("CLUSTER", "SETSLOT", slot, "IMPORTING", from.send("CLUSTER", "MYID"));
        from.send("CLUSTER", "SETSLOT", slot, "MIGRATING", target);
        from.send("MIGRATE", Server.HOST, to.port(), "", 0, 60_000, "KEYS", "{d}", "{d}asked");
        assertEquals(1L, lock.call("INCR", "{d}asked"));
        assertEquals(List.of(2L), lock.transaction(tx -> tx.call("INCR", "{d}asked")));
        to.send("CLUSTER", "SETSLOT", slot, "NODE", target);
        from.send("CLUSTER", "SETSLOT", slot, "NODE", target);
        assertEquals(1L, lock.call("INCR", "{d}n"));
        assertEquals("1", to.send("GET", "{d}n"));
    }
}
