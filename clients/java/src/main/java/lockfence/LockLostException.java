package lockfence;

/**
 * Thrown when you no longer hold the lock. The message gives the reason. Stop working, because another client may
 * already have acquired it.
 *
 * <p>This does not tell you whether your work took effect. For example, a SQL transaction under the lock may have
 * committed or rolled back.
 */
public final class LockLostException extends LockfenceException {
    private static final long serialVersionUID = 1;

    public LockLostException(String message) {
        super(message);
    }
}
