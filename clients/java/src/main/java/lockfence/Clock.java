package lockfence;

import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;

/** The monotonic clock, which also counts the time that the machine was suspended. Tests of a lock's life override it with a simulated one. */
class Clock {
    static final Clock SYSTEM = new Clock();

    private static final Suspends SUSPENDS = Suspends.ofThisMachine();

    long nanoTime() {
        return SUSPENDS.nanoTime();
    }

    /** Waits until the future is done or the time has passed, and says whether it is done. */
    boolean await(CompletableFuture<?> future, long nanos) throws InterruptedException {
        try {
            future.get(nanos, TimeUnit.NANOSECONDS);
            return true;
        } catch (ExecutionException | TimeoutException failedOrLate) {
            return future.isDone();
        }
    }
}
