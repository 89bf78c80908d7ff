package lockfence;

import java.time.Duration;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.function.Supplier;

/**
 * Bounds a request's wait for the first connection, which also loads Lettuce and Netty. That can take long on a busy
 * machine, so the wait counts from when the loading thread has stopped working.
 */
final class LettuceStartup {
    /** Enough to get past one hung sentinel or node, with a timeout of a few seconds on the URI. */
    static final Duration PATIENCE = Duration.ofSeconds(5);
    /** A cluster client first reads the slot map, on a connection of its own. */
    private static final Duration CLUSTER_PATIENCE = PATIENCE.multipliedBy(2);
    /** A thread that hangs in a system call seems to work too. */
    private static final Duration LONGEST_WAIT = Duration.ofMinutes(1);

    private static final Duration LOOK_INTERVAL = Duration.ofMillis(100);

    private final AtomicBoolean hasBegun = new AtomicBoolean();
    private volatile Deadline workedAt = Deadline.now();
    private volatile Duration patience = PATIENCE;

    /** Runs an attempt to connect on this thread. Only the first one has anything to load. */
    <T> T watch(Supplier<T> connect) {
        CompletableFuture<Void> ended = new CompletableFuture<>();
        if (!hasBegun.getAndSet(true)) {
            look(Thread.currentThread(), ended);
        }
        try {
            return connect.get();
        } finally {
            ended.complete(null);
        }
    }

    void allowForCluster() {
        patience = CLUSTER_PATIENCE;
    }

    /** When a wait that began at this time ends, as far as is known now. Connecting goes on afterwards. */
    Deadline endOfWait(Deadline began) {
        return began.orLater(workedAt).plus(patience).orEarlier(began.plus(LONGEST_WAIT));
    }

    private void look(Thread loader, CompletableFuture<Void> ended) {
        Thread.State state = loader.getState();
        if (state == Thread.State.RUNNABLE || state == Thread.State.BLOCKED) {
            workedAt = Deadline.now();
        }
        Background.ifLate(ended, LOOK_INTERVAL, () -> look(loader, ended));
    }
}
