package lockfence;

import static java.nio.charset.StandardCharsets.UTF_8;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Optional;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Future;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.Test;

/** One request of a lease hangs, in simulated time. The first renewal is due after 2 s, and the next overtakes it after 3 s. */
class LateAnswersTest {
    private static final LockOptions OPTIONS = LockOptions.defaults().ttl(Duration.ofSeconds(8));
    private static final Duration MINUTE = Duration.ofMinutes(1);

    private final SimulatedClock clock = new SimulatedClock(0, 0);
    private final CompletableFuture<Object> late = new CompletableFuture<>();
    private final List<Long> ttlsSent = new ArrayList<>();
    private final Session session = new Session(new HangingOnce(), clock) {
        @Override
        Future<?> schedule(Deadline time, Runnable task) {
            return clock.schedule(time.nanosLeft(), true, task);
        }
    };
    private String commandToHang;

    @Test
    void aCheckFromBeforeAConfirmedRenewalShowsNoLoss() {
        Renewal lease = holdUntil(2100, "FENCE.CHECK", OPTIONS);
        late.completeExceptionally(new FencedException("FENCED no such lock"));
        assertTrue(lease.isHeld());
    }

    @Test
    void aSlowCheckShowsALossIfNoRenewalHasFollowed() {
        Renewal lease = holdUntil(1900, "FENCE.CHECK", OPTIONS);
        late.completeExceptionally(new FencedException("FENCED no such lock"));
        assertFalse(lease.isHeld());
    }

    @Test
    void anOvertakenRenewalShowsNoLoss() {
        Renewal lease = holdUntil(20_000, "LOCK.EXTEND", OPTIONS);
        late.complete(0L);
        assertTrue(lease.isHeld());
    }

    @Test
    void anOvertakenRenewalDoesNotShortenTheLease() {
        Renewal lease = holdUntil(20_000, "LOCK.EXTEND", OPTIONS);
        late.complete(1L);
        assertTrue(lease.remaining().toSeconds() >= 5);
    }

    @Test
    void aLongerTtlCountsOnlyWhenNoShorterOneCanArrive() {
        Renewal lease = holdUntil(2100, "LOCK.EXTEND", OPTIONS);
        assertTrue(lease.extend(MINUTE));
        assertEquals(7, lease.remaining().toSeconds());
        late.complete(1L);
        clock.runUntil(6000);
        assertTrue(lease.remaining().toSeconds() > 50);
    }

    @Test
    void renewalsGoOnWhileTheCallersOwnHangs() {
        Renewal lease = holdUntil(100, "LOCK.EXTEND", OPTIONS);
        var unused = clock.schedule(20_000 * SimulatedClock.MS, false, () -> late.complete(0L));
        assertTrue(lease.extend(OPTIONS.ttl));
    }

    @Test
    void aLateRenewalNeitherDelaysAReleaseNorShowsALoss() {
        Renewal lease = holdUntil(2100, "LOCK.EXTEND", OPTIONS.holdAtLeast(MINUTE));
        lease.release();
        late.complete(0L);
        assertEquals(List.of(8000L, 57_900L), ttlsSent);
        assertFalse(lease.loss.isDone());
    }

    @Test
    void aLockWithAMinimumTimeIsDetachedOnlyAfterALateRenewal() {
        Renewal lease = holdUntil(2100, "LOCK.EXTEND", OPTIONS);
        var unused = clock.schedule(20_000 * SimulatedClock.MS, false, () -> late.complete(1L));
        new HeldLock(session, List.of(lease), OPTIONS.holdAtLeast(MINUTE)).detach();
        assertTrue(late.isDone());
    }

    @Test
    void aLockIsDetachedForLongerOnlyAfterALateRenewal() {
        Renewal lease = holdUntil(2100, "LOCK.EXTEND", OPTIONS);
        var unused = clock.schedule(4000 * SimulatedClock.MS, false, () -> {
            ttlsSent.clear();
            late.complete(1L);
        });
        new HeldLock(session, List.of(lease), OPTIONS).detach(MINUTE);
        assertEquals(List.of(MINUTE.toMillis()), ttlsSent);
    }

    @Test
    void aLockStaysHeldIfALateRenewalCouldStillShortenItsDetachedLease() {
        Renewal lease = holdUntil(2100, "LOCK.EXTEND", OPTIONS);
        HeldLock lock = new HeldLock(session, List.of(lease), OPTIONS);
        assertThrows(UnavailableException.class, () -> lock.detach(MINUTE));
        assertTrue(lock.isHeld());
        assertEquals(OPTIONS.ttl, lease.ttl());
    }

    @Test
    void theMinimumTimeIsSetAfterMaxHoldAlthoughARenewalHangs() {
        Renewal lease = holdUntil(2100, "LOCK.EXTEND", OPTIONS);
        lease.limit(OPTIONS.holdAtLeast(MINUTE).maxHold(Duration.ofMillis(400)));
        clock.runUntil(20_000);
        late.complete(0L);
        assertEquals(List.of(8000L, 59_100L), ttlsSent);
    }

    @AfterEach
    void close() {
        session.close();
    }

    private Renewal holdUntil(long ms, String command, LockOptions options) {
        commandToHang = command;
        Renewal lease = Renewal.start(session, "a", Names.newOwner("me"), 1, options, session.now());
        lease.limit(options);
        clock.runUntil(ms);
        return lease;
    }

    private final class HangingOnce implements Driver {
        @Override
        public CompletableFuture<Object> send(Request request) {
            if (request.command().equals("LOCK.EXTEND")) {
                ttlsSent.add(Long.parseLong(new String(request.arguments().get(2), UTF_8)));
            }
            if (request.command().equals(commandToHang)) {
                commandToHang = null;
                return late;
            }
            return CompletableFuture.completedFuture(1L);
        }

        @Override
        public OpenRenewal renew(Request request, Duration patience) {
            return new OpenRenewal(send(request), session.after(patience)::hasPassed);
        }

        @Override
        public Object call(Request request) {
            CompletableFuture<Object> reply = send(request);
            session.await(reply);
            return reply.join();
        }

        @Override
        public Object write(Request request) {
            throw new AssertionError("a lease does not write");
        }

        @Override
        public Object ask(Request request, Optional<Deadline> waitEnds, Runnable onTurn) {
            onTurn.run();
            throw new AssertionError("a lease does not acquire");
        }

        @Override
        public Optional<CompletableFuture<Object>> block(Request request, long maxWaitMs) {
            throw new AssertionError("a lease does not wait");
        }

        @Override
        public void close() {}
    }
}
