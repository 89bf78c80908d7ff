package lockfence;

import java.util.Optional;

/** All the work of one call that acquires a lock. */
interface AcquireCall<E extends Exception> {
    /** Empty if another client still holds the lock when the time is up. */
    Optional<HeldLock> run() throws E;

    /** Starts again after each interrupt, which leaves no lock behind, and preserves the thread's interrupt status. */
    static AcquireCall<RuntimeException> uninterruptible(AcquireCall<InterruptedException> call) {
        return () -> {
            boolean interrupted = Thread.interrupted();
            try {
                while (true) {
                    try {
                        return call.run();
                    } catch (InterruptedException later) {
                        interrupted = true;
                    }
                }
            } finally {
                if (interrupted) {
                    Thread.currentThread().interrupt();
                }
            }
        };
    }
}
