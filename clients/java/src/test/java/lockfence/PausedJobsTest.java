package lockfence;

import static lockfence.kit.Checks.assertContains;
import static lockfence.kit.Checks.eventually;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertInstanceOf;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.time.Duration;
import java.time.Instant;
import java.util.List;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.stream.Stream;
import lockfence.kit.EachDriver;
import lockfence.kit.Proxy;
import lockfence.kit.Scenario;
import lockfence.kit.Server;
import lockfence.kit.Task;
import lockfence.kit.Tuned;
import net.javacrumbs.shedlock.core.DefaultLockingTaskExecutor;
import net.javacrumbs.shedlock.core.LockConfiguration;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;

/** A ShedLock job that is due in a pause. It is short and has no {@code lockAtLeastFor}, so its lock is free again at once. */
class PausedJobsTest extends Scenario {
    private final AtomicInteger runs = new AtomicInteger();
    private Server primary;
    private Server replica;
    private Proxy link;

    @BeforeEach
    void start() throws Exception {
        primary = server();
        link = own(new Proxy(primary));
        replica = replicate(primary, link);
    }

    @EachDriver
    void oneHostRunsTheJobAfterThePause(String driver) throws Exception {
        List<Lockfence> hosts = List.of(connect(driver, primary), connect(driver, primary), connect(driver, primary));
        pause();
        List<Task<?>> waiting = List.of(waitOn(hosts.get(0)), waitOn(hosts.get(1)), waitOn(hosts.get(2)));
        assertEquals(0, runs.get());
        endPause();
        for (Task<?> host : waiting) {
            host.result();
        }
        assertEquals(1, runs.get());
        runJob(hosts.get(0), Duration.ZERO);
        assertEquals(2, runs.get(), "the next run is skipped");
    }

    @Test
    void aJobWaitsInAQuarantineToo() throws Exception {
        Server server = server("--lockfence.quarantine-ms", String.valueOf(HOUR.toMillis()));
        Task<?> waiting = waitOn(patientHostAt(server.port()));
        waiting.thread().interrupt();
        assertContains("QUARANTINE", assertInstanceOf(UnavailableException.class, waiting.failure()));
    }

    @ParameterizedTest
    @ValueSource(strings = {"LOCK.INFO", "LOCK.ACQUIRE"})
    void aHostThatLeavesThePauseLateSkipsTheJob(String lateRequest) throws Exception {
        Proxy proxy = own(new Proxy(primary));
        Lockfence late = patientHostAt(proxy.port());
        Lockfence punctual = connect("jedis", primary);
        runJob(punctual, Duration.ZERO);
        pause();
        Task<?> waiting = waitOn(late, HOUR);
        proxy.delay(lateRequest).await();
        endPause();
        runJob(punctual, Duration.ZERO);
        proxy.endDelay();
        waiting.result();
        assertEquals(2, runs.get());
        assertEquals(0, primary.count("job", "holders"));
    }

    @Test
    void aJobThatAnotherHostHasBegunBeforeThePauseIsSkippedAtOnce() throws Exception {
        Lockfence locks = connect("jedis", primary);
        primary.occupy("job");
        pause();
        runJob(locks, Duration.ZERO);
        assertEquals(0, runs.get());
    }

    @Test
    void theKeyOfTheLastRunMayExpireInThePause() throws Exception {
        Lockfence locks = connect("jedis", primary);
        runJob(locks, Duration.ZERO);
        pause();
        Task<?> waiting = waitOn(locks, HOUR);
        primary.send("PEXPIRE", "job", 0);
        endPause();
        waiting.result();
        assertEquals(2, runs.get());
        assertEquals(1, primary.count("job", "holders"), "lockAtLeastFor is lost");
    }

    @EachDriver
    void theJobsOwnGrantMayBeginThePause(String driver) throws Exception {
        Lockfence locks = connect(driver, primary);
        CountDownLatch replication = link.holdServerFrom("job");
        Task<?> waiting = waitOn(locks);
        replication.countDown();
        waiting.result();
        assertEquals(1, runs.get());
    }

    @Test
    void anInterruptEndsTheWaitWithTheOutage() throws Exception {
        Lockfence locks = connect("jedis", primary);
        pause();
        Task<?> waiting = awaitRetries(Task.run(() -> {
            assertContains("NOREPLICAS", assertThrows(UnavailableException.class, () -> runJob(locks, Duration.ZERO)));
            assertTrue(Thread.interrupted());
        }));
        waiting.thread().interrupt();
        waiting.result();
    }

    @Test
    void aPauseThatOutlastsTheWaitIsAnOutage() throws Exception {
        Lockfence locks = connect("jedis", primary);
        pause();
        var attempt = new JobAttempt(locks, "job", LONG, Duration.ofMillis(500));
        assertContains("NOREPLICAS", assertThrows(UnavailableException.class, attempt::run));
    }

    /** The other hosts may reach the server, and run the job meanwhile. */
    @Test
    void aHostThatCannotReachTheServerDoesNotWait() throws Exception {
        Proxy proxy = own(new Proxy(primary));
        Lockfence locks = connect("jedis", "single", proxy.port());
        proxy.setDown(true);
        assertInstanceOf(
                UnavailableException.class,
                Task.run(() -> runJob(locks, Duration.ZERO)).failure());
    }

    private Lockfence patientHostAt(int port) {
        return own(new Tuned("jedis", "single", Tuned.Option.NO_TIMEOUT).connect(port))
                .locks();
    }

    private void runJob(Lockfence locks, Duration atLeast) {
        new DefaultLockingTaskExecutor(new LockfenceLockProvider(locks))
                .executeWithLock(
                        (Runnable) runs::incrementAndGet, new LockConfiguration(Instant.now(), "job", HOUR, atLeast));
    }

    private Task<?> waitOn(Lockfence locks) throws Exception {
        return waitOn(locks, Duration.ZERO);
    }

    private Task<?> waitOn(Lockfence locks, Duration atLeast) throws Exception {
        return awaitRetries(Task.run(() -> runJob(locks, atLeast)));
    }

    /** Returns once the host sleeps between two attempts. */
    private static Task<?> awaitRetries(Task<?> host) throws Exception {
        eventually(() -> host.future().isDone()
                || Stream.of(host.thread().getStackTrace())
                        .anyMatch(frame -> frame.getMethodName().equals("sleepOrGiveUp")));
        assertFalse(host.future().isDone(), "the host does not wait");
        return host;
    }

    private void pause() throws Exception {
        replica.kill();
        eventually(() -> primary.send("INFO", "lockfence").toString().contains("replica_wait_state:paused"));
    }

    private void endPause() {
        primary.send("CONFIG", "SET", "lockfence.replica-wait-ms", 0);
    }
}
