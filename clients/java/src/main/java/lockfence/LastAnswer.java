package lockfence;

import java.time.Duration;
import java.util.Optional;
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
    private Optional<LockfenceException> failure = Optional.empty();
    private CompletableFuture<Void> next = new CompletableFuture<>();

    /** Both a grant and a refused try show that the lock has a holder. */
    synchronized void recordHolder() {
        heldUntil = Deadline.after(FRESH_FOR);
        record(Optional.empty());
    }

    /** A place in the queue shows only that the server answers, because it also queues waiters in a pause. */
    synchronized void recordQueueing() {
        record(Optional.empty());
    }

    synchronized void recordFailure(LockfenceException error) {
        if (Causes.find(error, InterruptedException.class).isPresent()) {
            return; // Jedis fails a thread that is interrupted in its pool, which says nothing about the server
        }
        heldUntil = Deadline.now();
        record(Optional.of(error));
    }

    private void record(Optional<LockfenceException> failure) {
        this.failure = failure;
        freshUntil = Deadline.after(FRESH_FOR);
        next.complete(null);
        next = new CompletableFuture<>();
    }

    synchronized Optional<LockfenceException> failure() {
        return failure;
    }

    synchronized boolean showsHolder() {
        return !heldUntil.hasPassed();
    }

    synchronized boolean showsWorkingServer() {
        return failure.isEmpty() && !freshUntil.hasPassed();
    }

    /** Completes when there is a fresh outcome. */
    synchronized CompletableFuture<Void> fresh() {
        return freshUntil.hasPassed() ? next : CompletableFuture.completedFuture(null);
    }
}
