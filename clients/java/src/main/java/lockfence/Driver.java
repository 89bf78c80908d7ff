package lockfence;

import java.util.Optional;
import java.util.concurrent.CompletableFuture;

/**
 * What the library needs of a Redis client. A reply is null, a Long, a String or a List of these; RESP3 also has Double
 * and Boolean. A failure is a {@link LockfenceException}. No request stays open longer than the driver's timeouts.
 */
interface Driver {
    /** Waits for the reply, also if the thread is interrupted. The driver may send the request twice. */
    Object call(Request request);

    /** As {@link #call}, but the request runs at most once. */
    Object write(Request request);

    /** As {@link #call}, for a request that takes a lock. These must not crowd out renewals. */
    Object ask(Request request) throws InterruptedException;

    /** As {@link #call}, but returns at once. */
    CompletableFuture<Object> send(Request request);

    /** Sends a request that blocks for up to a second, if a connection can be spared for it now. */
    Optional<CompletableFuture<Object>> block(Request request);

    /** Whether the current thread may be the one that reads the replies, and so must not wait for one. */
    default boolean isOnEventLoop() {
        return false;
    }

    /** Closes the connections that the library has opened. */
    void close();
}
