package lockfence;

import java.time.Duration;
import java.util.concurrent.CompletableFuture;

/**
 * The outcome of this process's latest request for one lock. With it, a thread that gives up behind a local waiter tells
 * a busy lock from a failing server, without a request of its own.
 */
final class LastAnswer {
    /** A waiter gets an answer every second. */
    private static final Duration FRESH_FOR = Duration.ofSeconds(2);

    private Deadline freshUntil = Deadline.now();
    private boolean hasFailed;
    private CompletableFuture<Void> next = new CompletableFuture<>();

    /** Both a grant and a refusal show that the lock has a holder. */
    synchronized void record(boolean isFailure) {
        hasFailed = isFailure;
        freshUntil = Deadline.after(FRESH_FOR);
        next.complete(null);
        next = new CompletableFuture<>();
    }

    synchronized boolean hasFailed() {
        return hasFailed;
    }

    synchronized boolean showsHolder() {
        return !hasFailed && !freshUntil.hasPassed();
    }

    /** Completes when there is a fresh outcome. */
    synchronized CompletableFuture<Void> fresh() {
        return freshUntil.hasPassed() ? next : CompletableFuture.completedFuture(null);
    }
}
