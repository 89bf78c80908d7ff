package lockfence;

import java.time.Duration;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;

/** A time on the monotonic clock. */
record Deadline(long nanoTime) {
    /** Differences of times up to this far apart fit a long. */
    static final Duration FOREVER = Duration.ofDays(36_500);

    static Deadline after(Duration time) {
        return new Deadline(System.nanoTime()).plus(time);
    }

    static Deadline now() {
        return new Deadline(System.nanoTime());
    }

    Deadline plus(Duration time) {
        return new Deadline(nanoTime + (time.compareTo(FOREVER) < 0 ? time : FOREVER).toNanos());
    }

    Deadline orEarlier(Deadline other) {
        return nanoTime - other.nanoTime <= 0 ? this : other;
    }

    boolean hasPassed() {
        return nanosLeft() == 0;
    }

    long nanosLeft() {
        return Math.max(0, nanoTime - System.nanoTime());
    }

    /** Rounded up. */
    long millisLeft() {
        return (nanosLeft() + 999_999) / 1_000_000;
    }

    /** Waits until the future is done or this time has come, and says whether it is done. */
    boolean await(CompletableFuture<?> future) throws InterruptedException {
        try {
            future.get(nanosLeft(), TimeUnit.NANOSECONDS);
            return true;
        } catch (ExecutionException | TimeoutException failedOrLate) {
            return future.isDone();
        }
    }

    void sleepUninterruptibly() {
        awaitUninterruptibly(new CompletableFuture<>());
    }

    /** As {@link #await}, but leaves an interrupt for later. */
    boolean awaitUninterruptibly(CompletableFuture<?> future) {
        boolean interrupted = false;
        try {
            while (true) {
                try {
                    return await(future);
                } catch (InterruptedException later) {
                    interrupted = true;
                }
            }
        } finally {
            if (interrupted) {
                Thread.currentThread().interrupt();
            }
        }
    }
}
