package lockfence;

/**
 * The base class of this library's exceptions. It is thrown directly for server errors that have no subclass, such as
 * {@code WRONGTYPE}.
 */
public class LockfenceException extends RuntimeException {
    private static final long serialVersionUID = 1;

    public LockfenceException(String message) {
        super(message);
    }

    public LockfenceException(String message, Throwable cause) {
        super(message, cause);
    }
}
