package lockfence;

import static lockfence.kit.Checks.assertContains;
import static lockfence.kit.Checks.eventually;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertInstanceOf;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.time.Duration;
import java.util.List;
import java.util.stream.IntStream;
import lockfence.kit.EachDriver;
import lockfence.kit.Proxy;
import lockfence.kit.Relay;
import lockfence.kit.Scenario;
import lockfence.kit.Server;
import lockfence.kit.Task;
import org.junit.jupiter.api.function.Executable;

/** Commands that have run, but whose reply is the error that says that the replicas have not confirmed them. */
class UnconfirmedTest extends Scenario {
    private static final String ERROR =
            "UNCONFIRMED the replicas have not confirmed this command in time, so it may or may not have run";
    /** Only the last try of a wait has no KEEP, and so has four words. */
    private static final String LAST_TRY = "*4\r\n$12\r\nLOCK.ACQUIRE";

    private static final int ALWAYS = Integer.MAX_VALUE;
    private static final LockOptions BRIEFLY = LONG.maxWait(Duration.ofSeconds(1));
    private static final List<String> GROUP =
            IntStream.range(0, 30).mapToObj("item%02d"::formatted).toList();

    private Server server;
    private Relay relay;
    private Proxy proxy;

    private Lockfence start(String driver) throws Exception {
        server = server();
        relay = own(new Relay(server));
        proxy = own(new Proxy(relay));
        return connect(driver, "single", proxy.port());
    }

    @EachDriver
    void aWriteOrFenceRunsOnceAndKeepsItsLockAndConnection(String driver) throws Exception {
        Lockfence locks = start(driver);
        HeldLock lock = locks.acquire("a", LONG);
        Fence fence = lock.fence(locks);
        server.send("CONFIG", "RESETSTAT");
        relay.replaceSuccess("FENCE.", ERROR, ALWAYS);
        assertInDoubt(() -> lock.write("key", 1));
        assertInDoubt(() -> lock.call("INCR", "n"));
        assertInDoubt(() -> fence.write("key", 2));
        assertInDoubt(() -> fence.call("INCR", "n"));
        assertInDoubt(() -> lock.fence(locks));
        assertEquals("2", server.send("GET", "n"));
        assertEquals(2, server.statistic("cmdstat_fence.write:calls="));
        assertEquals(1, server.statistic("cmdstat_fence.advance:calls="));
        assertTrue(lock.isHeld());
        assertFalse(relay.hasClosedConnection());
    }

    @EachDriver
    void aWaiterAsksAgainAsTheSameOwner(String driver) throws Exception {
        Lockfence locks = start(driver);
        relay.replaceSuccess("LOCK.ACQUIRE", ERROR, 2);
        assertEquals(locks.acquire("a", LONG).token(), server.count("a", "token"));
        assertTrue(relay.hasReplacedAll());
        assertEquals(1, server.count("a", "grants"));
    }

    @EachDriver
    void aBlockedWaiterKeepsItsGrantAndItsConnection(String driver) throws Exception {
        Lockfence locks = start(driver);
        server.occupy("a");
        relay.replaceSuccess("\r\nWAIT\r\n", ERROR, 1);
        Task<HeldLock> waiter = Task.start(() -> locks.acquire("a", LONG));
        eventually(() -> server.statistic("blocked_clients:") == 1);
        server.vacate("a");
        assertEquals(waiter.result().token(), server.count("a", "token"));
        assertEquals(2, server.count("a", "grants"));
        assertFalse(relay.hasClosedConnection());
    }

    @EachDriver
    void anAcquireThatGivesUpLeavesNoLease(String driver) throws Exception {
        Lockfence locks = start(driver);
        relay.replaceSuccess("LOCK.ACQUIRE", ERROR, ALWAYS);
        assertInDoubt(() -> locks.tryAcquire("try", LONG));
        assertInDoubt(() -> locks.acquire("wait", BRIEFLY));
        assertInDoubt(() -> locks.getLock("reentrant", LONG).tryLock());
        awaitFree(List.of("try", "wait", "reentrant"));
    }

    @EachDriver
    void aTryWaitsForTheReleaseOfItsGrant(String driver) throws Exception {
        Lockfence locks = start(driver);
        relay.replaceSuccess("LOCK.ACQUIRE", ERROR, 1);
        proxy.delay("LOCK.RELEASE");
        Deadline start = Deadline.now();
        assertInDoubt(() -> locks.tryAcquire("a", LONG));
        assertTrue(start.elapsed().toMillis() >= 500);
        proxy.endDelay();
        awaitFree(List.of("a"));
    }

    @EachDriver
    void aLastTryThatIsGrantedDoesNotLookLikeABusyLock(String driver) throws Exception {
        Lockfence locks = start(driver);
        server.occupy("a");
        relay.replaceSuccess("LOCK.ACQUIRE", ERROR, ALWAYS);
        var lastTry = proxy.delay(LAST_TRY);
        Task<HeldLock> waiter = Task.start(() -> locks.acquire("a", BRIEFLY));
        lastTry.await();
        server.vacate("a");
        proxy.endDelay();
        assertInstanceOf(UnavailableException.class, waiter.failure());
        awaitFree(List.of("a"));
    }

    @EachDriver
    void aLastTryWithoutAnAnswerDoesNotLookLikeABusyLock(String driver) throws Exception {
        Lockfence locks = start(driver);
        server.occupy("a");
        var lastTry = proxy.delay(LAST_TRY);
        Task<HeldLock> waiter = Task.start(() -> locks.acquire("a", BRIEFLY));
        lastTry.await();
        proxy.setDown(true);
        assertInstanceOf(UnavailableException.class, waiter.failure());
        proxy.setDown(false);
    }

    @EachDriver
    void aGrantBeforeAPauseDoesNotLookLikeABusyLock(String driver) throws Exception {
        Lockfence locks = start(driver);
        Server replica = replicate(server, Duration.ZERO);
        relay.replaceSuccess("LOCK.ACQUIRE", ERROR, ALWAYS);
        Task<HeldLock> waiter = Task.start(() -> locks.acquire("a", LONG.maxWait(Duration.ofSeconds(3))));
        eventually(() -> server.count("a", "grants") == 1);
        replica.kill();
        assertInstanceOf(UnavailableException.class, waiter.failure());
        awaitFree(List.of("a"));
    }

    @EachDriver
    void aGroupGetsAllItsLocksOrLeavesNone(String driver) throws Exception {
        Lockfence locks = start(driver);
        for (String text : List.of("item02", "item25", "LOCK.EXTEND")) {
            relay.replaceSuccess(text, ERROR, 1);
            try (HeldLock group = locks.acquireAll(GROUP, LONG)) {
                GROUP.forEach(name -> assertEquals(group.token(name), server.count(name, "token")));
            }
            assertTrue(relay.hasReplacedAll());
        }
        for (String text : List.of("LOCK.ACQUIRE\r\n$6\r\nitem25", "LOCK.EXTEND")) {
            relay.replaceSuccess(text, ERROR, ALWAYS);
            assertInDoubt(() -> locks.acquireAll(GROUP, BRIEFLY));
            awaitFree(GROUP);
        }
    }

    @EachDriver
    void aGroupWhoseReleasesOutlastItsWaitDoesNotLookBusy(String driver) throws Exception {
        Lockfence locks = start(driver);
        relay.replaceSuccess("LOCK.EXTEND", ERROR, ALWAYS);
        var releasing = proxy.delay("LOCK.RELEASE");
        Task<HeldLock> group = Task.start(() -> locks.acquireAll(List.of("a", "b"), BRIEFLY));
        releasing.await();
        Thread.sleep(BRIEFLY.maxWait.toMillis());
        proxy.endDelay();
        assertInstanceOf(UnavailableException.class, group.failure());
        awaitFree(List.of("a", "b"));
    }

    @EachDriver
    void aRenewalKeepsTryingAndOnlyAConfirmedOneCounts(String driver) throws Exception {
        Lockfence locks = start(driver);
        relay.replaceSuccess("LOCK.EXTEND", ERROR, 3);
        HeldLock lock = locks.acquire("a", LONG.ttl(Duration.ofSeconds(8)));
        eventually(() -> server.statistic("cmdstat_lock.extend:calls=") > 3);
        lock.close();

        relay.replaceSuccess("LOCK.EXTEND", ERROR, ALWAYS);
        HeldLock unconfirmed = locks.acquire("b", LONG.ttl(Duration.ofSeconds(2)));
        eventually(() -> !unconfirmed.isHeld());
        assertThrows(LockLostException.class, unconfirmed::close);
        awaitFree(List.of("a", "b"));
    }

    @EachDriver
    void detachResumeAndExtendCanBeRepeated(String driver) throws Exception {
        Lockfence locks = start(driver);
        HeldLock lock = locks.acquire("a", LONG);
        relay.replaceSuccess("LOCK.EXTEND", ERROR, 2);
        assertInDoubt(() -> lock.extend(LONG));
        assertInDoubt(lock::detach);
        String detached = lock.detach();
        relay.replaceSuccess("LOCK.EXTEND", ERROR, 1);
        assertInDoubt(() -> locks.resume(detached));
        assertEquals(lock.token(), locks.resume(detached).token());
    }

    private void awaitFree(List<String> names) throws Exception {
        eventually(() -> names.stream().allMatch(name -> server.count(name, "holders") == 0));
    }

    private static void assertInDoubt(Executable call) {
        UnavailableException failure = assertThrows(UnavailableException.class, call);
        assertTrue(failure.mayHaveRun());
        assertContains("may or may not have run", failure);
    }
}
