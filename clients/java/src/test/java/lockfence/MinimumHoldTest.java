package lockfence;

import static lockfence.kit.Checks.assertContains;
import static lockfence.kit.Checks.eventually;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertSame;
import static org.junit.jupiter.api.Assertions.assertThrows;

import java.time.Instant;
import java.util.List;
import lockfence.kit.EachDriver;
import lockfence.kit.Proxy;
import lockfence.kit.Scenario;
import lockfence.kit.Server;
import net.javacrumbs.shedlock.core.DefaultLockingTaskExecutor;
import net.javacrumbs.shedlock.core.LockConfiguration;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.function.Executable;

/** A release leaves the remainder of {@code holdAtLeast} under the mark of a finished job, unless the server refuses it. */
class MinimumHoldTest extends Scenario {
    private static final LockOptions TOO_LONG = LONG.holdAtLeast(HOUR.multipliedBy(2));

    private static final LockOptions KEPT = LONG.holdAtLeast(HOUR).holder("web/1");

    private final RuntimeException jobsError = new IllegalStateException("the job has failed");

    private Server limitedServer() throws Exception {
        return server("--lockfence.max-ttl-ms", String.valueOf(HOUR.toMillis()));
    }

    private static String holderOf(Lockfence locks, String name) {
        return locks.info(name).orElseThrow().holder();
    }

    @EachDriver
    void eachWayToReleaseMarksTheLeaseAsFinished(String driver) throws Exception {
        Lockfence locks = connect(driver, server());
        locks.acquire("single", KEPT).close();
        locks.acquireAll(List.of("a", "b", "c"), KEPT).close();
        FencedLock reentrant = locks.getLock("reentrant", KEPT);
        reentrant.lock();
        try {
            assertEquals("web/1", holderOf(locks, "reentrant"));
        } finally {
            reentrant.unlock();
        }
        for (String name : List.of("single", "a", "b", "c", "reentrant")) {
            assertEquals("finished:web/1", holderOf(locks, name));
        }

        String detached = locks.acquire("resumed", KEPT).detach();
        assertEquals("web/1", holderOf(locks, "resumed"));
        locks.resume(detached).close();
        new DefaultLockingTaskExecutor(new LockfenceLockProvider(locks))
                .executeWithLock((Runnable) () -> {}, new LockConfiguration(Instant.now(), "job", HOUR, HOUR));
        for (String name : List.of("resumed", "job")) {
            assertEquals("finished:" + Names.DEFAULT_HOLDER, holderOf(locks, name));
        }
    }

    @Test
    void theLongestHolderNameMakesRoomForTheMark() throws Exception {
        Lockfence locks = connect("jedis", server());
        locks.acquire("a", KEPT.holder("abc" + "🔒".repeat(119))).close();
        assertEquals("finished:abc" + "🔒".repeat(116), holderOf(locks, "a"));
    }

    @EachDriver
    void aMarkWhoseReplyIsLostShowsNoLoss(String driver) throws Exception {
        Server server = server();
        Proxy proxy = own(new Proxy(server));
        Lockfence locks = connect(driver, "single", proxy.port());
        HeldLock lock = locks.acquire("a", KEPT);
        proxy.loseReplyOf("finished:");
        lock.close();
        eventually(() -> server.statistic("cmdstat_lock.extend:calls=") >= 2);
        assertEquals("finished:web/1", holderOf(locks, "a"));
    }

    @EachDriver
    void eachWayToReleaseThrows(String driver) throws Exception {
        Lockfence locks = connect(driver, limitedServer());
        FencedLock reentrant = locks.getLock("reentrant", TOO_LONG);
        reentrant.lock();
        List<Executable> releases = List.of(
                locks.acquire("single", TOO_LONG)::close,
                locks.acquireAll(List.of("a", "b", "c"), TOO_LONG)::close,
                locks.resume(locks.acquire("detached", TOO_LONG).detach())::close,
                reentrant::unlock);
        for (Executable release : releases) {
            LockfenceException refusal = assertThrows(LockfenceException.class, release);
            assertContains("holdAtLeast", refusal);
            assertContains("lockfence.max-ttl-ms", refusal);
            assertContains(String.valueOf(HOUR.toMillis()), refusal);
        }
        assertFalse(reentrant.isHeldByCurrentThread());
    }

    @Test
    void theErrorOfTheBlockIsNotHidden() throws Exception {
        Server server = limitedServer();
        Lockfence locks = connect("jedis", server);
        Throwable thrown = assertThrows(RuntimeException.class, () -> {
            try (HeldLock lock = locks.acquire("a", TOO_LONG)) {
                lock.ensureHeld();
                throw jobsError;
            }
        });
        assertSame(jobsError, thrown);
        assertEquals(1, thrown.getSuppressed().length);
        assertContains("holdAtLeast", thrown.getSuppressed()[0]);
        assertEquals(1, server.count("a", "holders"));
    }

    @Test
    void aLeaseThatCoversTheMinimumIsNoError() throws Exception {
        Server server = server();
        HeldLock lock = connect("jedis", server).acquire("a", LONG.holdAtLeast(HOUR.dividedBy(2)));
        server.send("ACL", "SETUSER", "default", "-lock.extend");
        lock.close();
        assertEquals(1, server.count("a", "holders"));
    }

    @Test
    void shedLockKeepsItsLeaseAndTheErrorOfTheJob() throws Exception {
        Server server = server();
        var executor = new DefaultLockingTaskExecutor(new LockfenceLockProvider(connect("jedis", server)));
        Runnable job = () -> {
            server.send("ACL", "SETUSER", "default", "-lock.extend");
            throw jobsError;
        };
        var configuration = new LockConfiguration(Instant.now(), "a", HOUR, HOUR);
        assertSame(jobsError, assertThrows(RuntimeException.class, () -> executor.executeWithLock(job, configuration)));
        assertEquals(1, server.count("a", "holders"));
    }
}
