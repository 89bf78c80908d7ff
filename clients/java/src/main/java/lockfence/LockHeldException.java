package lockfence;

/** Thrown when a lock is not acquired in time because another client holds it. Try again later, or wait longer. */
public final class LockHeldException extends LockfenceException {
    private static final long serialVersionUID = 1;

    public LockHeldException(String message) {
        super(message);
    }
}
