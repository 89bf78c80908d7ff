package lockfence;

import static lockfence.kit.Checks.eventually;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertSame;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.time.Duration;
import java.time.Instant;
import java.util.ArrayList;
import java.util.List;
import java.util.Optional;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.locks.Lock;
import java.util.function.BooleanSupplier;
import java.util.function.Consumer;
import lockfence.conformance.Clients;
import lockfence.kit.EachDriver;
import lockfence.kit.Scenario;
import lockfence.kit.Server;
import lockfence.kit.Task;
import net.javacrumbs.shedlock.core.LockConfiguration;
import net.javacrumbs.shedlock.core.SimpleLock;
import org.junit.jupiter.api.Test;
import org.springframework.data.redis.connection.lettuce.LettuceConnectionFactory;

@SuppressWarnings("LockNotBeforeTry") // a test that fails closes its client
class ObserverTest extends Scenario {
    private static final Duration MOMENT = Duration.ofMillis(50);

    private final BlockingQueue<LockEvent> events = new LinkedBlockingQueue<>();

    @EachDriver
    void eachWaitAndHoldIsReportedOnce(String driver) throws Exception {
        Server server = server();
        Lockfence locks = observe(driver, server.port(), events::add);
        HeldLock group = locks.acquireAll(List.of("b", "a"), LONG);
        assertEquals(Optional.empty(), locks.tryAcquire("a"));
        assertThrows(LockHeldException.class, () -> locks.acquire("b", LONG.maxWait(MOMENT)));
        group.close();
        group.close();
        List<LockEvent> seen = expect("wait [a, b] granted", "wait [a] held", "wait [b] held", "hold [a, b] released");
        assertTrue(seen.stream().allMatch(event -> event.error().isEmpty()));
        assertTrue(seen.get(2).duration().compareTo(MOMENT) >= 0);
        assertTrue(seen.get(3).duration().compareTo(seen.get(2).duration()) >= 0);

        HeldLock first = locks.acquire("a", LONG);
        String detached = first.detach();
        first.close();
        HeldLock resumed = locks.resume(detached);
        expect("wait [a] granted", "hold [a] detached", "wait [a] granted");
        server.send("LOCK.BREAK", "a");
        expectError("hold [a] lost", assertThrows(LockLostException.class, resumed::close));
        expectError("wait [a] failed", assertThrows(LockLostException.class, () -> locks.resume(detached)));

        server.occupy("a");
        Task<HeldLock> waiter = Task.start(() -> locks.acquire("a"));
        eventually(() -> server.count("a", "waiters") == 1);
        waiter.thread().interrupt();
        expectError("wait [a] cancelled", waiter.failure());

        assertThrows(IllegalArgumentException.class, () -> locks.acquire(""));
        assertThrows(IllegalArgumentException.class, () -> locks.resume("damaged"));
        locks.close();
        assertThrows(IllegalStateException.class, () -> locks.acquire("a"));
        expect();
    }

    @Test
    void aWaitThatEndsDuringAPauseIsAFailure() throws Exception {
        Server server = server();
        Lockfence locks = observe("jedis", server.port(), events::add);
        replicate(server, Duration.ZERO).kill();
        eventually(() -> server.send("INFO", "lockfence").toString().contains("replica_wait_state:paused"));
        LockOptions brief = LONG.maxWait(MOMENT);
        expectError("wait [a] failed", assertThrows(UnavailableException.class, () -> locks.acquire("a", brief)));
        FencedLock lock = locks.getLock("b");
        expectError(
                "wait [b] failed",
                assertThrows(UnavailableException.class, () -> lock.tryLock(MOMENT.toMillis(), TimeUnit.MILLISECONDS)));
    }

    @Test
    void aMinimumTimeBelowTheServersLeastTtlIsNoFailure() throws Exception {
        Server server = server("--lockfence.min-ttl-ms", "600000");
        Lockfence locks = observe("jedis", server.port(), events::add);
        locks.acquire("a", LONG.holdAtLeast(Duration.ofMinutes(5))).close();
        expect("wait [a] granted", "hold [a] released");
    }

    @EachDriver
    void anEventDoesNotShowTheOwner(String driver) throws Exception {
        Lockfence locks = observe(driver, own(Server.start()).port(), events::add);
        assertThrows(LockfenceException.class, () -> locks.acquire("a", LONG.holder("secret")));
        Throwable error = expect("wait [a] failed").get(0).error().orElseThrow();
        assertFalse(Causes.describe(error).contains("secret"), Causes.describe(error));
    }

    @Test
    void aReentrantLockReportsItsOutermostCallsAndTheWaitBehindAnotherThread() throws Exception {
        Lock lock = observe("jedis", server().port(), events::add).getLock("a", LONG);
        lock.lock();
        assertTrue(lock.tryLock());
        Thread.currentThread().interrupt();
        assertThrows(InterruptedException.class, lock::lockInterruptibly);
        lock.unlock();
        assertFalse(Task.start(lock::tryLock).result());
        expect("wait [a] granted", "wait [a] held");

        Task<Boolean> waiter = Task.start(() -> {
            lock.lock();
            lock.unlock();
            return Thread.interrupted();
        });
        eventually(waiter::isWaitingOrDone);
        Thread.sleep(MOMENT.toMillis());
        waiter.thread().interrupt();
        lock.unlock();
        assertTrue(waiter.result());
        List<LockEvent> waits = events.stream()
                .filter(event -> event.phase() == LockEvent.Phase.WAIT)
                .toList();
        assertEquals(List.of("wait [a] granted"), summaries(waits));
        assertTrue(waits.get(0).duration().compareTo(MOMENT) >= 0);
        assertEquals(3, events.size());
    }

    @Test
    void aLostLockThatNeedsNoUnlockEndsItsHoldOnce() throws Exception {
        Server server = server();
        FencedLock lock = observe("jedis", server.port(), events::add).getLock("a", LONG);
        for (BooleanSupplier guard : List.<BooleanSupplier>of(lock::isHeldByCurrentThread, lock::isLocked)) {
            lock.lock();
            assertTrue(guard.getAsBoolean());
            server.send("LOCK.BREAK", "a");
            assertThrows(FencedException.class, lock.held()::check);
            assertFalse(guard.getAsBoolean());
            LockEvent hold = expect("wait [a] granted", "hold [a] lost").get(1);
            assertTrue(hold.error().orElseThrow() instanceof LockLostException);
            assertFalse(guard.getAsBoolean());
            assertThrows(LockLostException.class, lock::unlock);
            expect();
        }
    }

    @Test
    void lockingAgainAfterMaxHoldEndsTheEarlierHoldOnce() throws Exception {
        Lockfence locks = observe("jedis", server().port(), events::add);
        FencedLock lease = locks.getLock("a", LONG.maxHold(MOMENT));
        lease.lock();
        eventually(() -> !lease.held().isHeld());
        locks.getLock("a", LONG).lock();
        expect("wait [a] granted", "hold [a] lost", "wait [a] granted");
        lease.unlock();
        assertThrows(LockLostException.class, lease::unlock);
        expect("hold [a] released");
    }

    @Test
    void aSlowObserverDoesNotKeepTheNextThreadWaiting() throws Exception {
        CompletableFuture<Thread> reporting = new CompletableFuture<>();
        CompletableFuture<Void> end = new CompletableFuture<>();
        Consumer<LockEvent> slow = event -> {
            if (event.phase() == LockEvent.Phase.HOLD && reporting.complete(Thread.currentThread())) {
                end.join();
            }
        };
        Lock lock = observe("jedis", server().port(), slow).getLock("a", LONG);
        Task<?> first = Task.run(() -> {
            lock.lock();
            lock.unlock();
        });
        assertSame(first.thread(), reporting.get());
        assertTrue(lock.tryLock());
        end.complete(null);
        first.result();
    }

    @Test
    void anObserverThatThrowsChangesNoResult() throws Exception {
        Server server = server();
        Lockfence locks = observe("jedis", server.port(), event -> {
            events.add(event);
            Thread.interrupted();
            throw new NoClassDefFoundError("a missing SDK");
        });
        Thread.currentThread().interrupt();
        locks.tryAcquire("a", LONG).orElseThrow().close();
        assertTrue(Thread.interrupted());
        assertEquals(0, server.count("a", "holders"));
        expect("wait [a] granted", "hold [a] released");
    }

    @Test
    void springsRegistryAndShedLockAreObserved() throws Exception {
        var factory = new LettuceConnectionFactory(Server.HOST, server().port());
        factory.start();
        own(factory::destroy);
        assertThrows(NullPointerException.class, () -> SpringLockfence.createObserved(factory, null));
        Lockfence locks = own(SpringLockfence.createObserved(factory, events::add));
        Lock lock = new LockfenceLockRegistry(locks, "app").obtain("a");
        lock.lock();
        lock.unlock();
        SimpleLock job = new LockfenceLockProvider(locks)
                .lock(new LockConfiguration(Instant.now(), "job", HOUR, Duration.ZERO))
                .orElseThrow();
        job.extend(HOUR, Duration.ZERO).orElseThrow().unlock();
        expect("wait [app:a] granted", "hold [app:a] released", "wait [job] granted", "hold [job] released");
    }

    private Lockfence observe(String driver, int port, Consumer<LockEvent> observer) {
        return own(Clients.connect(driver, "single", List.of(String.valueOf(port)), observer))
                .locks();
    }

    /** Takes the events so far. */
    private List<LockEvent> expect(String... expected) {
        List<LockEvent> seen = new ArrayList<>();
        events.drainTo(seen);
        assertEquals(List.of(expected), summaries(seen));
        return seen;
    }

    private void expectError(String expected, Throwable error) {
        assertSame(error, expect(expected).get(0).error().orElseThrow());
    }

    private static List<String> summaries(List<LockEvent> events) {
        return events.stream()
                .map(event -> event.phase().label() + " " + event.names() + " "
                        + event.outcome().label())
                .toList();
    }
}
