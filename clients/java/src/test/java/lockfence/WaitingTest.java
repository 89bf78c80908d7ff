package lockfence;

import static lockfence.kit.Checks.eventually;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertInstanceOf;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import io.lettuce.core.ClientOptions;
import io.lettuce.core.TimeoutOptions;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.CountDownLatch;
import java.util.stream.IntStream;
import lockfence.kit.EachDriver;
import lockfence.kit.Proxy;
import lockfence.kit.Scenario;
import lockfence.kit.Server;
import lockfence.kit.Task;
import org.junit.jupiter.api.Test;
import redis.clients.jedis.DefaultJedisClientConfig;
import redis.clients.jedis.RedisClient;

class WaitingTest extends Scenario {
    private static final int CROWD = 1000;

    @EachDriver
    void waitersAreServedInOrderAfterAWaitThatOutlastsTheClientsTimeoutAndKeep(String driver) throws Exception {
        Server server = server();
        server.occupy("a");
        List<Task<Long>> waiters = new ArrayList<>();
        for (Lockfence locks : List.of(impatient(driver, server), connect(driver, server), connect(driver, server))) {
            waiters.add(Task.start(() -> takeAndRelease(locks, "a")));
            eventually(() -> server.count("a", "waiters") == waiters.size());
            Thread.sleep(waiters.size() == 1 ? 1500 : 0); // Jedis loses its place once, and then polls
        }
        Thread.sleep(4500);
        server.vacate("a");
        assertTrue(waiters.get(0).result() < waiters.get(1).result());
        assertTrue(waiters.get(1).result() < waiters.get(2).result());
    }

    /** A client whose timeout is shorter than a WAIT. */
    private Lockfence impatient(String driver, Server server) {
        if (driver.equals("lettuce")) {
            var client = own(io.lettuce.core.RedisClient.create("redis://" + Server.HOST + ":" + server.port()));
            client.setOptions(ClientOptions.builder()
                    .timeoutOptions(TimeoutOptions.enabled(Duration.ofMillis(700)))
                    .build());
            return own(LettuceLockfence.create(client));
        }
        return own(JedisLockfence.create(own(RedisClient.builder()
                .hostAndPort(Server.HOST, server.port())
                .clientConfig(DefaultJedisClientConfig.builder()
                        .socketTimeoutMillis(700)
                        .build())
                .build())));
    }

    @EachDriver
    void aCrowdForOneLockCostsNoHolderItsLock(String driver) throws Exception {
        serveCrowd(driver, 1);
    }

    @EachDriver
    void aCrowdForAsManyLocksCostsNoHolderItsLock(String driver) throws Exception {
        serveCrowd(driver, CROWD);
    }

    private void serveCrowd(String driver, int lockCount) throws Exception {
        Server server = server();
        Lockfence locks = connect(driver, server);
        IntStream.range(0, lockCount).forEach(number -> server.occupy("busy" + number));
        Duration ttl = Duration.ofSeconds(4);
        try (HeldLock held = locks.acquire("held", LONG.ttl(ttl))) {
            List<Task<Long>> waiters = IntStream.range(0, CROWD)
                    .mapToObj(number -> Task.start(() -> takeAndRelease(locks, "busy" + number % lockCount)))
                    .toList();
            eventually(() -> server.count("busy" + (lockCount - 1), "waiters") == 1);
            Thread.sleep(ttl.toMillis());
            assertTrue(server.statistic("connected_clients:") < 25);
            IntStream.range(0, lockCount).forEach(number -> server.vacate("busy" + number));
            for (Task<Long> waiter : waiters) {
                assertTrue(waiter.result() > 0);
            }
            assertTrue(held.isHeld());
        }
    }

    @EachDriver
    void anInterruptLeavesNoPlace(String driver) throws Exception {
        Server server = server();
        Lockfence locks = connect(driver, server);
        server.occupy("a");
        List<Task<HeldLock>> waiters =
                List.of(Task.start(() -> locks.acquire("a", LONG)), Task.start(() -> locks.acquire("a", LONG)));
        eventually(() -> server.statistic("blocked_clients:") == 1);
        waiters.forEach(waiter -> waiter.thread().interrupt());
        waiters.forEach(waiter -> assertInstanceOf(InterruptedException.class, waiter.failure()));
        eventually(() -> server.statistic("cmdstat_lock.release:calls=") > 1);
        eventually(() -> server.count("a", "waiters") == 0);
        server.vacate("a");
        assertEquals(0, server.count("a", "holders"));
    }

    @EachDriver
    void anInterruptWhoseReleaseOvertakesTheRequestLeavesNoLock(String driver) throws Exception {
        Server server = server();
        Proxy proxy = own(new Proxy(server));
        Lockfence locks = connect(driver, "single", proxy.port());
        server.occupy("a");
        CountDownLatch delayed = proxy.delay("WAIT");
        Task<HeldLock> waiter = Task.start(() -> locks.acquire("a", LONG));
        delayed.await();
        waiter.thread().interrupt();
        eventually(() -> server.count("a", "waiters") == 0);
        server.vacate("a");
        proxy.endDelay();
        assertInstanceOf(InterruptedException.class, waiter.failure());
        eventually(() -> server.count("a", "grants") == 2);
        eventually(() -> server.count("a", "holders") == 0);
    }

    @EachDriver
    void aThreadThatIsInterruptedCanStillWriteAndRelease(String driver) throws Exception {
        Server server = server();
        try (HeldLock lock = connect(driver, server).acquire("a", LONG)) {
            Thread.currentThread().interrupt();
            assertTrue(lock.write("key", 1));
        }
        assertTrue(Thread.interrupted());
        assertEquals(0, server.count("a", "holders"));
    }

    /** On Jedis the try is repeated: see {@link ClosedConnectionsTest}. */
    @Test
    void aTryWhoseReplyIsLostLeavesNoLock() throws Exception {
        Server server = server();
        Proxy proxy = own(new Proxy(server));
        Lockfence locks = connect("lettuce", "single", proxy.port());
        proxy.loseReplyOf("LOCK.ACQUIRE");
        assertThrows(UnavailableException.class, () -> locks.tryAcquire("a", LONG));
        eventually(() -> server.count("a", "grants") == 1 && server.count("a", "holders") == 0);
    }

    @EachDriver
    void aWaitOutlastsAnOutageOrReportsIt(String driver) throws Exception {
        Server server = server();
        Proxy proxy = own(new Proxy(server));
        Lockfence locks = connect(driver, "single", proxy.port());
        server.occupy("a");
        Task<Long> patient = Task.start(() -> takeAndRelease(locks, "a"));
        eventually(() -> server.count("a", "waiters") == 1);
        proxy.setDown(true);
        for (String name : List.of("a", "b")) {
            assertThrows(UnavailableException.class, () -> locks.acquire(name, LONG.maxWait(Duration.ofMillis(300))));
        }
        server.vacate("a");
        proxy.setDown(false);
        assertTrue(patient.result() > 0);
    }

    @EachDriver
    void aGroupStartsAgainIfAMemberIsBrokenJustBeforeItsGrant(String driver) throws Exception {
        Server server = server();
        Lockfence locks = connect(driver, server);
        server.occupy("b");
        Task<HeldLock> group = Task.start(() -> locks.acquireAll(List.of("b", "a"), LONG));
        eventually(() -> server.count("b", "waiters") == 1);
        server.send("LOCK.BREAK", "a");
        server.vacate("b");
        assertEquals(group.result().token("a"), server.count("a", "token"));
        assertEquals(2, server.count("a", "grants"));
    }

    private static long takeAndRelease(Lockfence locks, String name) throws InterruptedException {
        try (HeldLock lock = locks.acquire(name, LONG)) {
            return lock.token();
        }
    }
}
