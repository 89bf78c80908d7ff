package lockfence;

import java.time.Duration;
import java.util.concurrent.CompletableFuture;

/**
 * Makes a cluster's client read the map of slots again. Neither driver does that for CLUSTERDOWN, which is what a primary
 * answers that has been cut off and replaced.
 */
final class SlotRefresh {
    private static final Duration PAUSE = Duration.ofMillis(250);

    private CompletableFuture<Void> latest = CompletableFuture.completedFuture(null);
    private Deadline nextAt = Deadline.now();

    /** Returns at once. Many failures together start one refresh. */
    synchronized void request(Runnable refresh) {
        if (latest.isDone() && nextAt.hasPassed()) {
            nextAt = Deadline.after(PAUSE);
            latest = CompletableFuture.runAsync(refresh, Background.THREADS);
        }
    }
}
