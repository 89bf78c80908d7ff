package lockfence;

import static lockfence.kit.Checks.assertContains;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertSame;
import static org.junit.jupiter.api.Assertions.assertThrows;

import java.time.Instant;
import java.util.List;
import lockfence.kit.EachDriver;
import lockfence.kit.Scenario;
import lockfence.kit.Server;
import net.javacrumbs.shedlock.core.DefaultLockingTaskExecutor;
import net.javacrumbs.shedlock.core.LockConfiguration;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.function.Executable;

/** The server refuses the remainder of {@code holdAtLeast}. */
class MinimumHoldTest extends Scenario {
    private static final LockOptions TOO_LONG = LONG.holdAtLeast(HOUR.multipliedBy(2));

    private final RuntimeException jobsError = new IllegalStateException("the job has failed");

    private Server limitedServer() throws Exception {
        return server("--lockfence.max-ttl-ms", String.valueOf(HOUR.toMillis()));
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
