package lockfence;

/**
 * Thrown when a fenced command is rejected because its token is no longer valid. The command changed nothing. Stop
 * working, and start again by acquiring the lock.
 */
public final class FencedException extends LockfenceException {
    private static final long serialVersionUID = 1;

    public FencedException(String message) {
        super(message);
    }
}
