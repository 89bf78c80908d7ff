package lockfence;

/**
 * Thrown when a lock is not acquired in time. Either another client holds it, or the server has paused locking because
 * a replica is missing. Try again later, or wait longer.
 */
public final class LockHeldException extends LockfenceException {
    private static final long serialVersionUID = 1;

    public LockHeldException(String message) {
        super(message);
    }
}
