package lockfence;

import static lockfence.kit.Checks.assertContains;
import static lockfence.kit.Checks.eventually;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.TimeUnit;
import lockfence.kit.EachDriver;
import lockfence.kit.Proxy;
import lockfence.kit.Relay;
import lockfence.kit.Scenario;
import lockfence.kit.Server;
import lockfence.kit.Task;
import lockfence.kit.Tuned;
import lockfence.kit.Tuned.Option;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.function.Executable;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.CsvSource;

/** A primary with {@code lockfence.replica-wait-ms}. With its only replica stopped, it pauses until that is back. */
class ReplicasTest extends Scenario {
    private Server primary;
    private Server replica;
    private Proxy link;

    private void start(Duration distance) throws Exception {
        primary = server();
        link = own(new Proxy(primary, distance));
        replica = replicate(primary, link);
    }

    private void awaitState(String state) throws Exception {
        eventually(() -> primary.send("INFO", "lockfence").toString().contains("replica_wait_state:" + state));
    }

    @EachDriver
    void aTransactionIsConfirmedAndItsReceiptIsHidden(String driver) throws Exception {
        start(Duration.ofMillis(50));
        HeldLock both = connect(driver, primary).acquireAll(List.of("a", "b"), LONG);
        assertEquals(
                List.of(1L, "OK"), both.transaction(tx -> tx.call("INCR", "n").write("key", 1)));
        assertEquals("1", replica.send("GET", "n"));
        assertEquals(2L, both.call("INCR", "n"));
        assertEquals(List.of(), both.transaction(tx -> {}));
    }

    @ParameterizedTest
    @CsvSource({"lettuce, true, true", "lettuce, false, false", "jedis, true, false", "jedis, false, true"})
    void anUnconfirmedWriteRunsOnceAndMayHaveRun(String driver, boolean isTransaction, boolean isImpatient)
            throws Exception {
        start(Duration.ZERO);
        Tuned client = isImpatient ? new Tuned(driver, "single", Option.TIMEOUT_500_MS) : new Tuned(driver, "single");
        HeldLock lock = own(client.connect(primary.port())).locks().acquire("a", LONG);
        eventually(() -> succeeds(() -> lock.transaction(tx -> {})));
        awaitState("ok");
        // A replica that stopped before the write could begin the pause first, and the write would be refused.
        CountDownLatch replication = link.holdServerFrom("visits");
        var unknown = assertThrows(UnavailableException.class, () -> {
            var unused =
                    isTransaction ? lock.transaction(tx -> tx.call("INCR", "visits")) : lock.call("INCR", "visits");
        });
        assertTrue(unknown.mayHaveRun());
        assertContains("may or may not have run", unknown);
        replication.countDown();
        eventually(() -> succeeds(lock::check));
        assertEquals("1", primary.send("GET", "visits"));
        assertTrue(lock.isHeld());
    }

    @EachDriver
    void aWriteOrGrantThatTheModuleCallsUnconfirmedMayHaveRun(String driver) throws Exception {
        start(Duration.ZERO);
        Lockfence locks = connect(driver, primary);
        HeldLock lock = locks.acquire("a", LONG);
        List<Executable> requests = List.of(() -> lock.call("INCR", "late:n"), () -> locks.tryAcquire("late:b", LONG));
        for (Executable request : requests) {
            awaitState("ok");
            CountDownLatch replication = link.holdServerFrom("late:");
            var unknown = assertThrows(UnavailableException.class, request);
            assertTrue(unknown.mayHaveRun());
            assertContains("UNCONFIRMED", unknown);
            awaitState("paused");
            replication.countDown();
        }
        assertEquals("1", primary.send("GET", "late:n"));
        assertEquals(1, primary.count("late:b", "grants"));
        eventually(() -> primary.count("late:b", "holders") == 0);
    }

    @Test
    void onlyOkConfirmsATransaction() throws Exception {
        start(Duration.ZERO);
        Relay relay = own(new Relay(primary));
        HeldLock lock = connect("jedis", "single", relay.port()).acquire("a", LONG);
        relay.replaceSuccessWithStatus("\r\nCONFIRM\r\n", "QUEUED");
        var unknown = assertThrows(UnavailableException.class, () -> lock.transaction(tx -> tx.call("INCR", "n")));
        assertTrue(unknown.mayHaveRun());
    }

    @EachDriver
    void aTransactionIsConfirmedAlthoughItsSlotHasMovedSince(String driver) throws Exception {
        List<Server> nodes = cluster();
        Server from = nodes.get(0);
        Server to = nodes.get(1);
        Proxy proxy = own(new Proxy(from));
        from.send("CONFIG", "SET", "cluster-announce-port", proxy.port());
        eventually(() -> to.send("CLUSTER", "NODES").toString().contains(":" + proxy.port() + "@"));
        for (Server node : nodes) {
            waitForReplicas(node);
            node.send("ACL", "SETUSER", "default", "resetkeys", "~{a*}:*");
        }
        HeldLock lock = connect(driver, "cluster", proxy.port()).acquire("{a}:lock", LONG);
        Object slot = from.send("CLUSTER", "KEYSLOT", "{a}");
        to.send("CLUSTER", "SETSLOT", slot, "IMPORTING", from.send("CLUSTER", "MYID"));
        Object target = to.send("CLUSTER", "MYID");

        var confirming = proxy.delay("\r\nCONFIRM\r\n");
        var transaction = Task.start(() -> lock.transaction(tx -> tx.call("INCR", "{a}:n")));
        assertTrue(confirming.await(1, TimeUnit.MINUTES));
        from.send("CLUSTER", "SETSLOT", slot, "MIGRATING", target);
        from.send("MIGRATE", Server.HOST, to.port(), "", 0, 60_000, "KEYS", "{a}:lock", "{a}:n");
        proxy.endDelay();
        assertEquals(List.of(1L), transaction.result());
    }

    @EachDriver
    void holdersAndWaitersOutlastAPause(String driver) throws Exception {
        start(Duration.ZERO);
        Lockfence locks = connect(driver, primary);
        Lockfence others = connect(driver, primary);
        primary.occupy("busy");
        Task<Long> first = Task.start(() -> takeAndRelease(locks, "busy"));
        eventually(() -> primary.count("busy", "waiters") == 1);
        Task<Long> second = Task.start(() -> takeAndRelease(others, "busy"));
        eventually(() -> primary.count("busy", "waiters") == 2);
        HeldLock held = locks.acquire("held", LONG.ttl(Duration.ofSeconds(12)));

        replica.pause();
        Task<Long> unconfirmed = Task.start(() -> takeAndRelease(locks, "free"));
        awaitState("paused");
        primary.vacate("busy");
        Thread.sleep(4500); // longer than a place lasts without renewal
        assertFalse(assertThrows(UnavailableException.class, () -> held.write("key", 1))
                .mayHaveRun());
        replica.resume();

        assertTrue(first.result() < second.result());
        unconfirmed.result();
        assertEquals(1, primary.count("free", "grants"));
        eventually(() -> held.remaining().toSeconds() > 8);
    }

    @EachDriver
    void callsThatDoNotWaitFailInAPauseAndCanBeRepeated(String driver) throws Exception {
        start(Duration.ZERO);
        Lockfence locks = connect(driver, primary);
        HeldLock held = locks.acquire("held", LONG);
        String detached = locks.acquire("detached", LONG).detach();
        List<Runnable> calls = List.of(
                () -> locks.tryAcquire("free").orElseThrow().close(),
                () -> assertTrue(locks.getLock("reentrant").tryLock()),
                () -> locks.resume(detached).close(),
                () -> held.fence(locks),
                () -> held.call("GET", "n"),
                () -> held.write("key", 1),
                () -> held.transaction(tx -> tx.call("INCR", "n")),
                held::check,
                held::detach);
        replica.kill();
        awaitState("paused");
        for (Runnable call : calls) {
            assertFalse(assertThrows(UnavailableException.class, call::run).mayHaveRun());
        }
        primary.send("CONFIG", "SET", "lockfence.replica-wait-ms", 0);
        calls.forEach(Runnable::run);
        assertEquals("1", primary.send("GET", "n"));
    }

    @EachDriver
    void aWaitThatEndsInAPauseIsAnOutageAndNamesTheReplica(String driver) throws Exception {
        start(Duration.ZERO);
        Lockfence locks = connect(driver, primary);
        LockOptions briefly = LONG.maxWait(Duration.ofSeconds(1));
        primary.occupy("busy");
        assertContains("another client", assertThrows(LockHeldException.class, () -> locks.acquire("busy", briefly)));
        replica.kill();
        awaitState("paused");
        var registry = new LockfenceLockRegistry(locks, "app");
        assertPaused(() -> locks.acquire("free", briefly));
        assertPaused(() -> locks.acquire("free", briefly.shared()));
        assertPaused(() -> locks.acquire("free", briefly.limit(2)));
        assertPaused(() -> locks.acquireAll(List.of("free", "other"), briefly));
        assertPaused(() -> locks.getLock("free").tryLock(1, TimeUnit.SECONDS));
        assertPaused(() -> registry.executeLocked("job", Duration.ofSeconds(1), () -> {}));
        eventually(() -> primary.count("free", "waiters") == 0);
    }

    @EachDriver
    void aPauseIsAlsoAnOutageBehindAnotherThread(String driver) throws Exception {
        start(Duration.ZERO);
        Lockfence locks = connect(driver, primary);
        FencedLock lock = locks.getLock("free");
        replica.kill();
        awaitState("paused");
        Task<Boolean> first = Task.start(() -> lock.tryLock(1, TimeUnit.HOURS));
        eventually(() -> primary.statistic("blocked_clients:") == 1);
        assertPaused(lock::tryLock);
        assertPaused(() -> lock.tryLock(1500, TimeUnit.MILLISECONDS));
        assertPaused(() -> locks.acquire("free", LONG.maxWait(Duration.ofMillis(100))));
        primary.send("CONFIG", "SET", "lockfence.replica-wait-ms", 0);
        assertTrue(first.result());
    }

    private void assertPaused(Executable acquire) {
        var failure = assertThrows(UnavailableException.class, acquire);
        assertFalse(failure.mayHaveRun());
        assertContains("NOREPLICAS", failure);
        assertContains(String.valueOf(replica.port()), failure);
    }

    @EachDriver
    void aProcessKeeps1500LocksAndItsChecksAreNotHeld(String driver) throws Exception {
        start(Duration.ofMillis(1));
        primary.send("CONFIG", "SET", "lockfence.replica-wait-ms", 0);
        Lockfence locks = connect(driver, primary);
        List<HeldLock> held = new ArrayList<>();
        for (int number = 0; number < 1500; number++) {
            held.add(locks.acquire("lock" + number));
        }
        primary.send("CONFIG", "SET", "lockfence.replica-wait-ms", 15_000);
        awaitState("ok");
        long renewed = primary.statistic("cmdstat_lock.extend:calls=");
        eventually(() -> primary.statistic("cmdstat_lock.extend:calls=") >= renewed + 1500);
        assertTrue(held.stream().allMatch(HeldLock::isHeld));
        assertTrue(primary.statistic("replies_held_total:") <= primary.statistic("cmdstat_lock.extend:calls="));
        primary.send("LOCK.BREAK", "lock0");
        eventually(() -> !held.get(0).isHeld());
        assertEquals(0, primary.statistic("lockfence_fenced_total:"));
    }
}
