package lockfence;

import static lockfence.kit.Checks.eventually;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.util.List;
import lockfence.kit.Checks;
import lockfence.kit.EachDriver;
import lockfence.kit.Scenario;
import lockfence.kit.Server;
import lockfence.kit.Task;
import org.junit.jupiter.api.Test;
import redis.clients.jedis.Jedis;

/** Waits and large writes want a new connection. They must reach a healthy primary even if Lettuce cannot open one. */
class NewConnectionsTest extends Scenario {
    @EachDriver
    void aHungSentinelFailsNoRequest(String driver) throws Exception {
        Server primary = server();
        Server sentinel = own(Server.sentinelOf(primary));
        Lockfence locks = connect(driver, "sentinel", sentinel.port());
        awaitSubscriber(sentinel);
        waitAndWriteWhileHung(sentinel, locks, primary);
    }

    @EachDriver
    void aHungNodeFailsNoRequestToAnother(String driver) throws Exception {
        List<Server> nodes = cluster();
        Server primary = nodes.get(0);
        primary.send("CONFIG", "SET", "cluster-node-timeout", HOUR.toMillis());
        // Lettuce connects through the node with the fewest clients.
        for (int count = 0; count < 10; count++) {
            own(new Jedis(Server.HOST, primary.port(), (int) Checks.PATIENCE.toMillis()))
                    .ping();
        }
        waitAndWriteWhileHung(nodes.get(1), connect(driver, "cluster", primary.port()), primary);
    }

    @Test
    void aLargeWriteWithLettuceReachesAServerThatRefusesNewClients() throws Exception {
        Server server = server();
        HeldLock lock = connect("lettuce", server).acquire("a", LONG);
        server.send("CONFIG", "SET", "maxclients", 1);
        assertTrue(lock.write("report", "x".repeat(100_000)));
    }

    private void waitAndWriteWhileHung(Server bystander, Lockfence locks, Server primary) throws Exception {
        HeldLock lock = locks.acquire("{a}", LONG);
        primary.occupy("{a}busy");
        bystander.pause();
        own(bystander::resume);
        Task<HeldLock> waiter = Task.start(() -> locks.acquire("{a}busy", LONG.maxWait(Checks.PATIENCE)));
        eventually(() -> primary.count("{a}busy", "waiters") == 1);
        assertEquals(100_000L, lock.call("APPEND", "{a}report", new byte[100_000]));
        assertEquals(100_001L, lock.call("APPEND", "{a}report", "x"));
        primary.vacate("{a}busy");
        waiter.result().close();
    }
}
