package lockfence;

/** Another client holds the lock, or a wait has ended while the server missed a replica. Try again later, or wait longer. */
public final class LockHeldException extends LockfenceException {
    private static final long serialVersionUID = 1;

    public LockHeldException(String message) {
        super(message);
    }
}
