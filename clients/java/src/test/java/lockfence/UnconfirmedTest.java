package lockfence;

import static lockfence.kit.Checks.assertContains;
import static lockfence.kit.Checks.eventually;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertInstanceOf;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.time.Duration;
import java.util.List;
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
    void aTryLockThatGivesUpLeavesNoLease(String driver) throws Exception {
        Lockfence locks = start(driver);
        relay.replaceSuccess("LOCK.ACQUIRE", ERROR, ALWAYS);
        assertInDoubt(() -> locks.getLock("reentrant", LONG).tryLock());
        awaitFree(List.of("reentrant"));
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
