package lockfence;

import java.time.Duration;
import java.util.Optional;
import java.util.concurrent.atomic.AtomicInteger;

/** Counts and limits the calls that are acquiring a lock through one {@link Lockfence}. */
final class Waits {
    private static final int MAX = 100_000;
    private static final long MIN_SLEEP_MS = 1000;

    /** Tests set it, because Java 17 has no virtual threads. */
    final AtomicInteger count = new AtomicInteger();

    <E extends Exception> Optional<HeldLock> admit(String name, AcquireCall<E> call) throws E {
        try {
            if (count.incrementAndGet() > MAX) {
                UnavailableException refusal = UnavailableException.refused(
                        "this Lockfence already has " + MAX + " waiters: start fewer acquires at a time");
                Failures.acquireFailed(name, refusal);
                throw refusal;
            }
            return call.run();
        } finally {
            count.decrementAndGet();
        }
    }

    /** How long a waiter behind another sleeps unless it is woken. Together they wake at most 1,000 times a second. */
    Duration longestSleep() {
        return Duration.ofMillis(Math.max(MIN_SLEEP_MS, count.get()));
    }
}
