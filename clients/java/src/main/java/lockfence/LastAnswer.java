package lockfence;

import java.time.Duration;
import java.util.List;
import java.util.concurrent.CompletableFuture;

/**
 * The outcome of this process's latest request for one lock. With it, a thread that gives up behind a local waiter tells
 * a busy lock from a failing server, without a request of its own.
 */
final class LastAnswer {
    /** A waiter gets an answer every second. */
    private static final Duration FRESH_FOR = Duration.ofSeconds(2);

    private Deadline freshUntil = Deadline.now();
    private Deadline heldUntil = Deadline.now();
    private boolean isHolderOurs;
    private boolean refusesWaited;
    private List<Object> refusedMode = List.of();
    private CompletableFuture<Void> next = new CompletableFuture<>();

    synchronized void recordGrant() {
        heldUntil = Deadline.after(FRESH_FOR);
        isHolderOurs = true;
        record();
    }

    /** For a try in this mode of {@link LockOptions}. */
    synchronized void recordRefusal(List<Object> mode) {
        heldUntil = Deadline.after(FRESH_FOR);
        isHolderOurs = false;
        refusedMode = mode;
        record();
    }

    /** A place in the queue shows only that the server answers, because it also queues waiters in a pause. */
    synchronized void recordQueueing() {
        if (isHolderOurs) {
            heldUntil = Deadline.now(); // the thread that had the grant has unlocked, or this one would not ask
        }
        record();
    }

    synchronized void recordFailure() {
        heldUntil = Deadline.now();
        record();
    }

    /** This lasts as long as the queue, so a later queue finds out whether the server has been upgraded. */
    synchronized void recordRefusalOfWaited() {
        refusesWaited = true;
    }

    synchronized boolean refusesWaited() {
        return refusesWaited;
    }

    private void record() {
        freshUntil = Deadline.after(FRESH_FOR);
        next.complete(null);
        next = new CompletableFuture<>();
    }

    synchronized boolean showsHolder() {
        return !heldUntil.hasPassed();
    }

    synchronized boolean showsRefusalOf(List<Object> mode) {
        return showsHolder() && !isHolderOurs && refusedMode.equals(mode);
    }

    /** Completes when there is a fresh outcome. */
    synchronized CompletableFuture<Void> fresh() {
        return freshUntil.hasPassed() ? next : CompletableFuture.completedFuture(null);
    }
}
