package lockfence;

import static lockfence.kit.Checks.assertContains;
import static lockfence.kit.Checks.eventually;
import static org.junit.jupiter.api.Assertions.assertArrayEquals;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertInstanceOf;
import static org.junit.jupiter.api.Assertions.assertNull;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.time.Duration;
import java.util.List;
import lockfence.conformance.Clients;
import lockfence.kit.EachDriver;
import lockfence.kit.Proxy;
import lockfence.kit.Scenario;
import lockfence.kit.Server;
import lockfence.kit.Task;
import org.junit.jupiter.api.Test;

/** Fences on another Redis. clients/conformance has proxies, permissions and the other languages. */
class FenceTest extends Scenario {
    @EachDriver
    void aLaterHolderShutsOutAnEarlierOne(String driver) throws Exception {
        Server server = server();
        Lockfence locks = connect(driver, server);
        byte[] binary = {(byte) 0xff, 0};
        for (Server place : List.of(own(Server.start()), server())) {
            Lockfence data = data(driver, "single", place.port());
            for (List<String> names : List.of(List.of("a"), List.of("b", "c"))) {
                Fence earlier = locks.acquireAll(names, LONG).fence(data);
                String last = names.get(names.size() - 1);
                assertTrue(earlier.write("key", binary));
                assertFalse(earlier.write("key", "other", "NX"));
                assertNull(earlier.call("GET", "missing"));
                earlier.check();
                assertEquals(-1L, place.send("TTL", "fence:" + last));

                names.forEach(name -> server.send("LOCK.BREAK", name));
                HeldLock lock = locks.acquire(last, LONG);
                Fence later = lock.fence(data, HOUR);
                assertTrue((Long) place.send("TTL", "fence:" + last) > 0);
                assertThrows(FencedException.class, () -> earlier.write("key", "late"));
                assertThrows(FencedException.class, () -> earlier.call("GET", "key"));
                assertThrows(FencedException.class, earlier::check);
                assertArrayEquals(binary, (byte[]) later.call("GET", "key"));

                place.send("DEL", "fence:" + last);
                assertThrows(FencedException.class, () -> later.write("key", "expired"));
                lock.close();
                assertContains("released", assertThrows(IllegalStateException.class, () -> later.write("key", 1)));
            }
        }
    }

    @EachDriver
    void aFenceFollowsItsSlotInAPlainCluster(String driver) throws Exception {
        List<Server> nodes =
                clusterOf(own(Server.start("--cluster-enabled", "yes")), own(Server.start("--cluster-enabled", "yes")));
        Server from = nodes.get(0);
        Server to = nodes.get(1);
        Fence fence = connect(driver, server())
                .acquireAll(List.of("{a}1", "{a}2"), LONG)
                .fence(data(driver, "cluster", to.port()));
        assertEquals(
                List.of(1L, 1L), fence.transaction(tx -> tx.call("INCR", "{a}n").call("BITOP", "OR", "{a}n", "{a}n")));
        assertContains("same part in braces", assertThrows(LockfenceException.class, () -> fence.write("{b}n", 1)));

        Object slot = from.send("CLUSTER", "KEYSLOT", "{a}");
        Object target = to.send("CLUSTER", "MYID");
        to.send("CLUSTER", "SETSLOT", slot, "IMPORTING", from.send("CLUSTER", "MYID"));
        from.send("CLUSTER", "SETSLOT", slot, "MIGRATING", target);
        from.send("MIGRATE", Server.HOST, to.port(), "", 0, 60_000, "KEYS", "fence:{a}1", "fence:{a}2", "{a}n");
        assertEquals(2L, fence.call("INCR", "{a}n"));
        List.of(to, from).forEach(node -> node.send("CLUSTER", "SETSLOT", slot, "NODE", target));
        assertEquals(3L, fence.call("INCR", "{a}n"));
    }

    @EachDriver
    void aWriteIsNotSentTwice(String driver) throws Exception {
        Server plain = own(Server.start());
        Proxy proxy = own(new Proxy(plain));
        Fence fence = connect(driver, server()).acquire("a", LONG).fence(data(driver, "single", proxy.port()));
        proxy.loseReplyOf("INCR");
        assertTrue(assertThrows(UnavailableException.class, () -> fence.call("INCR", "n"))
                .mayHaveRun());
        eventually(
                () -> succeeds(fence::check)); // Lettuce can report the failure before it has replaced the connection
        assertThrows(
                PartlyAppliedException.class,
                () -> fence.transaction(tx -> tx.call("INCR", "n").call("LPOP", "n")));
        assertEquals("2", plain.send("GET", "n"));
    }

    @Test
    void aUserWhoMayNotAdvanceMakesAFenceThatOthersShare() throws Exception {
        Server server = server();
        Lockfence locks = connect("jedis", server);
        server.send("ACL", "SETUSER", "default", "-fence.advance");
        Fence earlier = locks.acquire("a", LONG).fence(locks);
        server.send("ACL", "SETUSER", "default", "+fence.advance");
        server.send("LOCK.BREAK", "a");
        assertTrue(locks.acquire("a", LONG).fence(locks).write("key", 1));
        assertThrows(FencedException.class, earlier::check);
    }

    @Test
    void aLockThatIsLostMeanwhileGetsNoFence() throws Exception {
        Server server = server();
        Proxy proxy = own(new Proxy(server()));
        HeldLock lock = connect("jedis", server).acquire("a", LONG);
        var arrived = proxy.delay("FENCE.ADVANCE");
        Task<Fence> fence = Task.start(() -> lock.fence(data("jedis", "single", proxy.port()), HOUR));
        arrived.await();
        server.send("DEL", "a");
        assertThrows(FencedException.class, lock::check);
        proxy.endDelay();
        assertInstanceOf(LockLostException.class, fence.failure());
    }

    @Test
    void mistakesChangeNothing() throws Exception {
        Server server = server();
        Lockfence locks = connect("jedis", server);
        HeldLock reader = locks.acquire("shared", LONG.shared());
        assertContains("exclusive", assertThrows(IllegalStateException.class, () -> reader.fence(locks)));
        HeldLock lock = locks.acquire("a", LONG);
        assertContains("expiry", assertThrows(IllegalArgumentException.class, () -> lock.fence(locks, Duration.ZERO)));
        server.send("SET", "fence:a", "mine");
        assertContains("other data", assertThrows(LockfenceException.class, () -> lock.fence(locks)));
        assertEquals("mine", server.send("GET", "fence:a"));
    }

    private Lockfence data(String driver, String topology, int port) {
        return own(Clients.connect(driver, topology, List.of(String.valueOf(port))))
                .locks();
    }
}
