package lockfence;

import java.util.concurrent.TimeoutException;

/**
 * Thrown when the server does not answer, is temporarily refusing requests, or its replicas have not confirmed a
 * request. Check {@link #mayHaveRun} before you retry a write.
 */
public final class UnavailableException extends LockfenceException {
    private static final long serialVersionUID = 1;

    private final boolean mayHaveRun;

    public UnavailableException(String message, boolean mayHaveRun) {
        this(message, null, mayHaveRun);
    }

    public UnavailableException(String message, Throwable cause, boolean mayHaveRun) {
        super(message, cause);
        this.mayHaveRun = mayHaveRun;
    }

    static UnavailableException refused(String error) {
        return new UnavailableException(error, null, false);
    }

    static UnavailableException unsent(Throwable cause) {
        return new UnavailableException("cannot reach the server: " + Causes.describe(cause), cause, false);
    }

    static UnavailableException unanswered(Throwable cause) {
        return new UnavailableException(
                "the server did not answer, so the request may or may not have run: " + cause, cause, true);
    }

    /** The cause can be a {@code NOREPLICAS}, which alone would say that nothing has changed. */
    static UnavailableException unconfirmed(String what, Throwable cause) {
        return new UnavailableException(
                "the replicas did not confirm the " + what + ", so it may or may not have run: " + cause.getMessage(),
                cause,
                /* mayHaveRun= */ true);
    }

    /** The server's error {@code UNCONFIRMED}. It has no cause, because the connection is sound. */
    static UnavailableException unconfirmed(String error) {
        return new UnavailableException(error, null, /* mayHaveRun= */ true);
    }

    /** Whether the connection failed, in contrast to a refusal by the server. */
    static boolean isOfConnection(Throwable failure) {
        return failure instanceof UnavailableException && failure.getCause() != null;
    }

    /** Whether one of the library's own time limits has run out. */
    static boolean isOfSilence(Throwable failure) {
        return Causes.find(failure, TimeoutException.class).isPresent();
    }

    /** Whether Lettuce has refused a command because of its {@code requestQueueSize}. Only the text tells that. */
    static boolean isOfFullQueue(Throwable failure) {
        return isOfConnection(failure) && failure.getMessage().contains(" size exceeded: ");
    }

    /**
     * Returns whether the request may have run. If true, the request may also be delayed and run later. Before you
     * retry a write that is not idempotent, acquire the lock again and read the data under the new token.
     */
    public boolean mayHaveRun() {
        return mayHaveRun;
    }
}
