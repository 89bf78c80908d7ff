package lockfence;

import static lockfence.kit.Checks.eventually;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertInstanceOf;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import io.lettuce.core.RedisClient;
import io.lettuce.core.RedisConnectionException;
import io.lettuce.core.RedisURI;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicLong;
import java.util.stream.IntStream;
import lockfence.conformance.JedisClients;
import lockfence.kit.EachDriver;
import lockfence.kit.Proxy;
import lockfence.kit.Scenario;
import lockfence.kit.Server;
import lockfence.kit.Task;
import lockfence.kit.Tuned;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;
import redis.clients.jedis.UnifiedJedis;

class WaitingTest extends Scenario {
    private static final int CROWD = 1000;

    @EachDriver
    void waitersAreServedInOrderAfterAWaitThatOutlastsTheClientsTimeoutAndKeep(String driver) throws Exception {
        Server server = server();
        server.occupy("a");
        List<Task<Long>> waiters = new ArrayList<>();
        Lockfence impatient = own(new Tuned(driver, "single", Tuned.Option.TIMEOUT_500_MS).connect(server.port()))
                .locks();
        for (Lockfence locks : List.of(impatient, connect(driver, server), connect(driver, server))) {
            waiters.add(Task.start(() -> takeAndRelease(locks, "a")));
            eventually(() -> server.count("a", "waiters") == waiters.size());
        }
        Thread.sleep(4500);
        server.vacate("a");
        assertTrue(waiters.get(0).result() < waiters.get(1).result());
        assertTrue(waiters.get(1).result() < waiters.get(2).result());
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
            // With Jedis, each open request has a connection.
            assertTrue(server.statistic("connected_clients:") < (driver.equals("jedis") ? 80 : 25));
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

    @Test
    void aTryThatIsInterruptedWhileLettuceConnectsGetsTheLockAndKeepsTheFlag() throws Exception {
        Proxy proxy = own(new Proxy(server()));
        CountDownLatch connecting = proxy.delay("HELLO");
        Lockfence locks =
                own(new Tuned("lettuce", "single").connect(proxy.port())).locks();
        Task<Boolean> attempt = Task.start(() -> locks.getLock("a").tryLock() && Thread.interrupted());
        connecting.await();
        attempt.thread().interrupt();
        eventually(() -> attempt.future().isDone() || !attempt.thread().isInterrupted());
        proxy.endDelay();
        assertTrue(attempt.result());
    }

    @Test
    void aTimeoutOnLettucesUriEndsAFirstConnectionThatHangs() throws Exception {
        Proxy proxy = own(new Proxy(server()));
        proxy.delay("HELLO");
        RedisURI uri = RedisURI.create(Server.HOST, proxy.port());
        uri.setTimeout(Duration.ofMillis(200));
        Lockfence locks = own(LettuceLockfence.create(own(RedisClient.create(uri))));
        UnavailableException failure = assertThrows(UnavailableException.class, () -> locks.tryAcquire("a", LONG));
        assertTrue(Causes.find(failure, RedisConnectionException.class).isPresent(), "Lettuce gives up first");
        assertFalse(failure.mayHaveRun());
    }

    @Test
    void aTryThatIsInterruptedBehindAnotherGetsTheLockAndKeepsTheFlag() throws Exception {
        Server server = server();
        Proxy proxy = own(new Proxy(server));
        CountDownLatch replies = proxy.holdRepliesFrom("ahead");
        Lockfence locks = own(new Tuned("jedis", "single", Tuned.Option.NO_TIMEOUT).connect(proxy.port()))
                .locks();
        IntStream.range(0, JedisDriver.MIN_WIDTH)
                .forEach(number -> Task.start(() -> locks.tryAcquire("ahead" + number)));
        eventually(() -> server.statistic("cmdstat_lock.acquire:calls=") == JedisDriver.MIN_WIDTH);
        Task<Boolean> attempt = Task.start(() -> locks.getLock("a").tryLock() && Thread.interrupted());
        eventually(() -> attempt.thread().getState() == Thread.State.TIMED_WAITING);
        attempt.thread().interrupt();
        eventually(() -> attempt.future().isDone() || !attempt.thread().isInterrupted());
        replies.countDown();
        assertTrue(attempt.result());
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

    @Test
    void aGroupThatLosesAMemberAtItsDeadlineDoesNotCallFreeLocksHeld() throws Exception {
        Server server = server();
        Proxy proxy = own(new Proxy(server));
        Lockfence locks = own(new Tuned("jedis", "single", Tuned.Option.NO_TIMEOUT).connect(proxy.port()))
                .locks();
        CountDownLatch confirming = proxy.delay("LOCK.EXTEND");
        Task<HeldLock> group = Task.start(() -> locks.acquireAll(List.of("a", "b"), LONG.maxWait(Duration.ZERO)));
        confirming.await();
        server.send("LOCK.BREAK", "a");
        proxy.endDelay();
        assertEquals(group.result().token("a"), server.count("a", "token"));
    }

    @Test
    void waitersThatGiveUpBehindAnotherShareARefusalOfTheirMode() throws Exception {
        Server server = server();
        Lockfence locks = connect("jedis", server);
        server.occupy("a");
        Task.start(() -> locks.acquire("a", LONG));
        eventually(() -> server.count("a", "waiters") == 1);
        long before = server.statistic("cmdstat_lock.acquire:calls=");
        int waiters = 100;
        LockOptions briefly = LONG.maxWait(Duration.ofMillis(5));
        for (int number = 0; number < waiters; number++) {
            assertThrows(LockHeldException.class, () -> locks.acquire("a", briefly));
        }
        assertTrue(server.statistic("cmdstat_lock.acquire:calls=") - before < waiters / 2);

        server.send("CONFIG", "SET", "maxmemory", 1);
        assertThrows(UnavailableException.class, () -> locks.acquire("a", briefly.limit(5)));
    }

    /** Each check of a lease reads the clock. */
    @Test
    void aGroupDoesNotCheckAllItsLeasesForEachFreeLock() throws Exception {
        UnifiedJedis client = own(JedisClients.single(server().port()));
        Driver driver = JedisDriver.of(client);
        Thread caller = Thread.currentThread();
        AtomicLong readings = new AtomicLong();
        Lockfence locks = own(new Lockfence(new Session(driver, new Clock() {
            @Override
            long nanoTime() {
                if (Thread.currentThread().equals(caller)) {
                    readings.incrementAndGet();
                }
                return super.nanoTime();
            }
        })));
        List<String> names = IntStream.range(0, 300).mapToObj(String::valueOf).toList();
        locks.acquireAll(names, LONG).close();
        long forEach = readings.get() / names.size();
        assertTrue(forEach < 100, forEach + " readings for each lock");
    }

    /** Otherwise each waiter of a backlog would reach the server just before its deadline. */
    @ParameterizedTest
    @ValueSource(booleans = {false, true})
    void afterTheFirstWaiterTimesOutTheOneWithTheMostTimeGoesNext(boolean isReentrant) throws Exception {
        Server server = server();
        Lockfence locks = connect("jedis", server);
        server.occupy("a");
        List<Task<Long>> waiters = new ArrayList<>();
        for (long seconds : List.of(3L, 100L, 200L, 150L)) {
            Task<Long> waiter = Task.start(() -> {
                FencedLock lock = locks.getLock("a");
                if (isReentrant && !lock.tryLock(seconds, TimeUnit.SECONDS)) {
                    throw new LockHeldException("timed out");
                }
                HeldLock held =
                        isReentrant ? lock.held() : locks.acquire("a", LONG.maxWait(Duration.ofSeconds(seconds)));
                try (AutoCloseable end = isReentrant ? lock::unlock : held) {
                    return held.token();
                }
            });
            waiters.add(waiter);
            eventually(() -> waiter.thread().getState() == Thread.State.TIMED_WAITING);
        }
        assertInstanceOf(LockHeldException.class, waiters.get(0).failure());
        server.vacate("a");
        assertTrue(waiters.get(2).result() < waiters.get(1).result());
        assertTrue(waiters.get(1).result() < waiters.get(3).result());
    }
}
