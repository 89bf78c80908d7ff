package lockfence;

/**
 * Thrown when a command in a transaction fails after earlier ones have run. Those are not rolled back. A failure of the
 * first command does not throw this exception.
 */
public final class PartlyAppliedException extends LockfenceException {
    private static final long serialVersionUID = 1;

    private final int failedCommand;

    public PartlyAppliedException(int failedCommand, String message) {
        super(message);
        this.failedCommand = failedCommand;
    }

    /** Returns the position of the failed command in the transaction, starting at 1. */
    public int failedCommand() {
        return failedCommand;
    }
}
