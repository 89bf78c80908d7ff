package lockfence;

import java.time.Duration;
import java.util.concurrent.CompletableFuture;

/** A time on a monotonic clock. A lock's life takes its times from its {@link Session}, and a driver from here. */
record Deadline(Clock clock, long nanoTime) {
    /** Differences of times up to this far apart fit a long. */
    static final Duration FOREVER = Duration.ofDays(36_500);

    static Deadline after(Duration time) {
        return now().plus(time);
    }

    static Deadline now() {
        return new Deadline(Clock.SYSTEM, Clock.SYSTEM.nanoTime());
    }

    Deadline plus(Duration time) {
        return new Deadline(clock, nanoTime + (time.compareTo(FOREVER) < 0 ? time : FOREVER).toNanos());
    }

    boolean isBefore(Deadline other) {
        return nanoTime - other.nanoTime < 0;
    }

    Deadline orEarlier(Deadline other) {
        return other.isBefore(this) ? other : this;
    }

    Deadline orLater(Deadline other) {
        return isBefore(other) ? other : this;
    }

    boolean hasPassed() {
        return nanosLeft() == 0;
    }

    long nanosLeft() {
        return Math.max(0, nanoTime - clock.nanoTime());
    }

    /** For a time in the past. */
    Duration elapsed() {
        return Duration.ofNanos(clock.nanoTime() - nanoTime);
    }

    /** Rounded up. */
    long millisLeft() {
        return (nanosLeft() + 999_999) / 1_000_000;
    }

    /** Waits until the future is done or this time has come, and says whether it is done. */
    boolean await(CompletableFuture<?> future) throws InterruptedException {
        return future.isDone() || clock.await(future, nanosLeft());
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
