package lockfence;

import java.util.Optional;
import java.util.concurrent.atomic.AtomicReference;

/** All the work of one call that acquires a lock. */
interface Acquisition<E extends Exception> {
    /**
     * Empty if the lock was not granted in time.
     *
     * @param refusal gets the server's reason, unless another holder is the reason
     */
    Optional<HeldLock> run(AtomicReference<String> refusal) throws E;

    /** Starts again after each interrupt, which leaves no lock behind, and preserves the thread's interrupt status. */
    static Acquisition<RuntimeException> uninterruptible(Acquisition<InterruptedException> acquisition) {
        return refusal -> {
            boolean interrupted = Thread.interrupted();
            try {
                while (true) {
                    try {
                        return acquisition.run(refusal);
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
