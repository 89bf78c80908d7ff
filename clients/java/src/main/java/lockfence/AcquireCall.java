package lockfence;

import java.util.Optional;
import java.util.concurrent.atomic.AtomicReference;

/** All the work of one call that acquires a lock. */
interface AcquireCall<E extends Exception> {
    /**
     * Empty if the lock was not granted in time.
     *
     * @param refusal gets the server's reason, unless another holder is the reason
     */
    Optional<HeldLock> run(AtomicReference<String> refusal) throws E;

    /** Starts again after each interrupt, which leaves no lock behind, and preserves the thread's interrupt status. */
    static AcquireCall<RuntimeException> uninterruptible(AcquireCall<InterruptedException> call) {
        return refusal -> {
            boolean interrupted = Thread.interrupted();
            try {
                while (true) {
                    try {
                        return call.run(refusal);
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
