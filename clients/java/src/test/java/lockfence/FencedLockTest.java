package lockfence;

import static lockfence.kit.Checks.eventually;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertInstanceOf;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.util.concurrent.Executors;
import java.util.concurrent.TimeUnit;
import lockfence.kit.EachDriver;
import lockfence.kit.Scenario;
import lockfence.kit.Server;
import lockfence.kit.Task;
import org.junit.jupiter.api.Test;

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
