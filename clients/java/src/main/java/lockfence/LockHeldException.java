package lockfence;

/**
 * Thrown when a wait ends while another client holds the lock, or while locking is paused because a replica is missing.
 * Try again later, or wait longer.
 */
public final class LockHeldException extends LockfenceException {
    private static final long serialVersionUID = 1;

    public LockHeldException(String message) {
        super(message);
    }
}
