package lockfence;

import static lockfence.kit.Checks.assertContains;
import static lockfence.kit.Checks.eventually;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertInstanceOf;
import static org.junit.jupiter.api.Assertions.assertNotEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.time.Duration;
import java.util.HashSet;
import java.util.List;
import java.util.concurrent.Executors;
import java.util.concurrent.TimeUnit;
import lockfence.kit.EachDriver;
import lockfence.kit.Scenario;
import lockfence.kit.Server;
import lockfence.kit.Task;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;

class FencedLockTest extends Scenario {
    @EachDriver
    void aThreadReentersThroughAnyObjectWithOneGrant(String driver) throws Exception {
        Server server = server();
        Lockfence locks = connect(driver, server);
        FencedLock lock = locks.getLock("a");
        lock.lock();
        try {
            assertTrue(locks.getLock("a").tryLock());
            assertEquals(server.count("a", "token"), lock.token());
            assertFalse(
                    Task.start(() -> lock.tryLock(50, TimeUnit.MILLISECONDS)).result());
            assertInstanceOf(
                    IllegalMonitorStateException.class,
                    Task.start(Executors.callable(lock::unlock)).failure());
            locks.getLock("a").unlock();
            assertEquals(1, server.count("a", "holders"));
        } finally {
            lock.unlock();
        }
        assertEquals(0, server.count("a", "holders"));
        assertEquals(1, server.count("a", "grants"));
        assertThrows(IllegalMonitorStateException.class, lock::token);
    }

    @Test
    void aThreadDoesNotWaitForItsOwnLock() throws Exception {
        Server server = server();
        Lockfence locks = connect("jedis", server);
        FencedLock lock = locks.getLock("b", LONG);
        assertTrue(lock.tryLock());
        assertContains("getLock", assertThrows(IllegalStateException.class, () -> locks.acquire("b")));
        assertThrows(IllegalStateException.class, () -> locks.acquireAll(List.of("a", "b")));
        assertEquals(0L, server.send("EXISTS", "a"));
        assertTrue(locks.tryAcquire("b").isEmpty());

        server.send("LOCK.BREAK", "b");
        assertThrows(FencedException.class, lock.held()::check);
        locks.acquireAll(List.of("a", "b")).close();
    }

    @Test
    void workKeepsTheTokenOfTheHoldInWhichItBegan() throws Exception {
        Server server = server();
        FencedLock lock = connect("jedis", server).getLock("a");
        assertTrue(lock.tryLock());
        HeldLock first = lock.held();
        assertThrows(
                FencedException.class,
                () -> first.transaction(tx -> {
                    server.send("LOCK.BREAK", "a");
                    assertThrows(FencedException.class, first::check);
                    assertFalse(lock.isHeldByCurrentThread());
                    assertTrue(lock.tryLock());
                    tx.call("INCR", "n");
                }));
        assertThrows(FencedException.class, () -> first.call("INCR", "n"));
        assertEquals(1L, lock.held().call("INCR", "n"));
    }

    @Test
    void aFailedAttemptLeavesTheLockFreeForOtherThreads() throws Exception {
        Server server = server();
        FencedLock lock = connect("jedis", server).getLock("a");
        server.occupy("a");
        assertFalse(lock.tryLock());
        assertFalse(lock.tryLock(-1, TimeUnit.SECONDS));
        assertFalse(lock.tryLock(20, TimeUnit.MILLISECONDS));
        Task<Boolean> interrupted = Task.start(() -> lock.tryLock(Long.MAX_VALUE, TimeUnit.DAYS));
        eventually(() -> server.count("a", "waiters") == 1);
        interrupted.thread().interrupt();
        assertInstanceOf(InterruptedException.class, interrupted.failure());
        server.vacate("a");
        assertTrue(Task.start(() -> lock.tryLock(1, TimeUnit.MINUTES)).result());
    }

    @EachDriver
    void threadsBehindAWaiterHearThatTheServerIsDown(String driver) throws Exception {
        Server server = server();
        FencedLock lock = connect(driver, server).getLock("a");
        server.kill();
        Task<Boolean> first = Task.start(() -> lock.tryLock(1, TimeUnit.HOURS));
        eventually(first::isWaitingOrDone);
        assertThrows(UnavailableException.class, lock::tryLock);
        assertThrows(UnavailableException.class, () -> lock.tryLock(50, TimeUnit.MILLISECONDS));
    }

    @EachDriver
    void aTryBehindARequestWithoutAnAnswerDoesNotCallTheLockBusy(String driver) throws Exception {
        Server server = server();
        FencedLock lock = connect(driver, server).getLock("a");
        server.send("CLIENT", "PAUSE", HOUR.toMillis(), "WRITE");
        Task<Boolean> first = Task.start(lock::tryLock);
        eventually(
                () -> server.statistic("blocked_clients:") > 0 || first.future().isDone());
        assertThrows(UnavailableException.class, lock::tryLock);
        assertInstanceOf(UnavailableException.class, first.failure());
    }

    @Test
    void threadsBehindAHolderSendNothing() throws Exception {
        Server server = server();
        FencedLock lock = connect("jedis", server).getLock("a", LONG);
        assertTrue(lock.tryLock());
        server.send("CONFIG", "RESETSTAT");
        assertFalse(Task.start(lock::tryLock).result());
        assertFalse(Task.start(() -> lock.tryLock(2500, TimeUnit.MILLISECONDS)).result());
        assertEquals(0, server.statistic("cmdstat_lock.acquire:calls="));
    }

    @Test
    void threadsBehindAWaiterShareItsAnswers() throws Exception {
        Server server = server();
        Lockfence locks = connect("jedis", server);
        server.occupy("a");
        FencedLock lock = locks.getLock("a");
        Task.start(() -> lock.tryLock(1, TimeUnit.HOURS));
        eventually(() -> server.count("a", "waiters") == 1);
        long before = server.statistic("cmdstat_lock.acquire:calls=");
        int tries = 1000;
        for (int attempt = 0; attempt < tries; attempt++) {
            assertFalse(lock.tryLock());
        }
        // The waiter itself sends a few requests each second.
        assertTrue(server.statistic("cmdstat_lock.acquire:calls=") - before < tries / 2);
    }

    @Test
    void isLockedAsksTheServerUnlessThisThreadHoldsTheLock() throws Exception {
        Server server = server();
        FencedLock lock = connect("jedis", server).getLock("a", LONG);
        assertFalse(lock.isLocked());
        server.occupy("a");
        assertTrue(lock.isLocked());
        server.vacate("a");
        assertTrue(lock.tryLock());
        server.kill();
        assertTrue(lock.isLocked());
        assertInstanceOf(UnavailableException.class, Task.start(lock::isLocked).failure());
    }

    @ParameterizedTest
    @ValueSource(strings = {"+lock.info", "-lock.info"})
    void aThreadWhoseGuardSkipsTheUnlockOfALostLockCanLockAgain(String permission) throws Exception {
        Server server = server();
        FencedLock lock = connect("jedis", server).getLock("a", LONG);
        assertTrue(lock.tryLock());
        long first = lock.token();
        server.send("LOCK.BREAK", "a");
        eventually(() -> !lock.held().isHeld());
        server.send("ACL", "SETUSER", "default", permission);
        if (permission.startsWith("+")) {
            assertFalse(lock.isLocked());
        } else {
            assertThrows(LockfenceException.class, lock::isLocked);
        }
        assertTrue(lock.tryLock());
        assertTrue(lock.token() > first);
    }

    @Test
    void lockOutlastsAnInterruptAndKeepsTheFlag() throws Exception {
        Server server = server();
        FencedLock lock = connect("jedis", server).getLock("a");
        server.occupy("a");
        Task<Boolean> waiter = Task.start(() -> {
            lock.lock();
            try {
                return Thread.interrupted();
            } finally {
                lock.unlock();
            }
        });
        eventually(() -> server.count("a", "waiters") == 1);
        waiter.thread().interrupt();
        server.vacate("a");
        assertTrue(waiter.result());
    }

    @Test
    void aLostLockIsNotHeldAndKeepsNoThreadOut() throws Exception {
        Server server = server();
        FencedLock lock = connect("jedis", server).getLock("a");
        assertTrue(lock.tryLock());
        Task<Boolean> next = Task.start(() -> {
            boolean isHeld = lock.tryLock(1, TimeUnit.HOURS) && lock.isHeldByCurrentThread();
            lock.unlock();
            return isHeld;
        });
        server.send("LOCK.BREAK", "a");
        assertTrue(next.result());
        assertFalse(lock.isHeldByCurrentThread());

        assertTrue(lock.tryLock(), "a thread that has skipped unlock gets a new grant");
        assertEquals(server.count("a", "token"), lock.token());
        lock.unlock();
        assertEquals(0, server.count("a", "holders"));
        assertThrows(LockLostException.class, lock::unlock);
        assertThrows(IllegalMonitorStateException.class, lock::unlock);
    }

    @Test
    void aDeadThreadsLockEndsButAHeldLockOutlivesItsThread() throws Exception {
        Lockfence locks = connect("jedis", server());
        LockOptions brief = LONG.ttl(Duration.ofSeconds(3));
        HeldLock passedOn = Task.start(() -> locks.acquire("passed on", brief)).result();
        var registry = new LockfenceLockRegistry(locks, "app", brief);
        HeldLock abandoned = Task.start(() ->
                        registry.obtain("a").tryLock() ? registry.obtain("a").held() : null)
                .result();
        assertTrue(registry.obtain("a").tryLock(1, TimeUnit.MINUTES));
        assertContains("thread", assertThrows(LockLostException.class, abandoned::ensureHeld));
        assertTrue(passedOn.isHeld());
    }

    @Test
    void maxHoldIsALeaseThatNeedsNoUnlock() throws Exception {
        Server server = server();
        LockOptions lease = LONG.maxHold(Duration.ofMillis(300));
        FencedLock lock = new LockfenceLockRegistry(connect("jedis", server), "app", lease).obtain("a");
        for (int grants = 1; grants <= 2; grants++) {
            assertTrue(lock.tryLock());
            assertTrue(lock.held().remaining().toMillis() <= 300);
            eventually(() -> server.count("app:a", "holders") == 0);
            assertEquals(grants, server.count("app:a", "grants"));
        }
        assertContains("maxHold", assertThrows(LockLostException.class, lock::unlock));
    }

    @Test
    void locksOfOneKeyAreEqual() throws Exception {
        Server server = server();
        var registry = new LockfenceLockRegistry(connect("jedis", server), "app");
        assertEquals(1, new HashSet<>(List.of(registry.obtain("a"), registry.obtain("a"))).size());
        assertNotEquals(registry.obtain("a"), registry.obtain("b"));
        assertNotEquals(registry.obtain("a"), connect("jedis", server).getLock("app:a"));
    }

    @Test
    void aLostLockIsReportedAndCanBeTakenAgain() throws Exception {
        Server server = server();
        FencedLock lock = connect("jedis", server).getLock("a");
        assertTrue(lock.tryLock());
        long first = lock.token();
        server.send("LOCK.BREAK", "a");
        eventually(() -> !lock.held().isHeld());
        assertThrows(LockLostException.class, lock::lock);
        assertThrows(LockLostException.class, lock::unlock);
        assertFalse(lock.isHeldByCurrentThread());
        assertTrue(lock.tryLock());
        assertTrue(lock.token() > first);
    }
}
