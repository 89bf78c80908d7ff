package lockfence;

import java.time.Duration;
import java.util.List;
import java.util.Optional;
import java.util.concurrent.CompletableFuture;
import java.util.function.BooleanSupplier;

/**
 * What the library needs of a Redis client. A reply is null, a Long, a String, a byte[] or a List of these; RESP3 also
 * has Double and Boolean. A failure is a {@link LockfenceException}. No request stays open longer than the driver's timeouts.
 */
interface Driver {
    /** Waits for the reply, also if the thread is interrupted. The driver may send the request twice. */
    Object call(Request request);

    /** As {@link #call}, but the request runs at most once. */
    Object write(Request request);

    /**
     * As {@link #call}, for a request that takes a lock. These must not crowd out renewals.
     *
     * @param waitEnds empty for a single try. A waiter repeats its request, so the driver need not
     * @param onTurn runs on this thread, after any wait behind other requests and before this one is sent
     */
    Object ask(Request request, Optional<Deadline> waitEnds, Runnable onTurn) throws InterruptedException;

    /** As {@link #call}, but does not wait for the reply. It can wait for a lock of the client: see {@link #dispatch}. */
    CompletableFuture<Object> send(Request request);

    /**
     * Runs a task that starts or watches a request, for a thread that must not block: the timer, or one that holds a
     * lease's monitor. A driver that could block in such a task runs them elsewhere, in order.
     */
    default void dispatch(Runnable task) {
        task.run();
    }

    /** Whether {@link #pipeline} may be used now, without harm to the requests of other locks. */
    default boolean canPipeline() {
        return false;
    }

    /** Whether a crowd of single requests now shares its round trips, and so does not delay the requests of other locks. */
    default boolean canMultiplex() {
        return false;
    }

    /**
     * Sends requests for different locks without waiting for each reply, and returns their outcomes once all have ended,
     * even if the thread is interrupted. The driver need not repeat a request that fails.
     */
    default List<CompletableFuture<Object>> pipeline(List<Request> requests) {
        throw new UnsupportedOperationException("this driver sends one request at a time");
    }

    /** A renewal on its way. {@code hangs} says whether a new renewal could get past this one. */
    record OpenRenewal(CompletableFuture<Object> reply, BooleanSupplier hangs) {}

    /** As {@link #send}. No renewal hangs in a driver that has short timeouts of its own. */
    default OpenRenewal renew(Request request, Duration patience) {
        return new OpenRenewal(send(request), () -> false);
    }

    /** Watches a renewal that goes through {@link #call}. The result says whether a new one could get past it, once it is overdue. */
    default BooleanSupplier watchCall(Request request, Duration patience, CompletableFuture<?> end) {
        return () -> true;
    }

    /** Sends the request with a {@code WAIT} of at most this long, if a connection can be spared for it now. */
    Optional<CompletableFuture<Object>> block(Request request, long maxWaitMs);

    /**
     * The longest {@code WAIT} that costs a client with this timeout no connection, or 0 if it must poll. Half of the
     * timeout is left for the network, and the server can end a wait 100 ms late.
     */
    static long longestWaitMs(long timeoutMs) {
        return timeoutMs <= 0 ? Long.MAX_VALUE : Math.max(0, timeoutMs / 2 - 100);
    }

    /** Whether the current thread may be the one that reads the replies, and so must not wait for one. */
    default boolean isOnEventLoop() {
        return false;
    }

    /** Whether the client is known to be a cluster's. The first request shows that. */
    default boolean isCluster() {
        return false;
    }

    /** Runs twice a second on the timer that all locks share, so it must not block or call the client. */
    default void onHeartbeat() {}

    /** Closes the connections that the library has opened. */
    void close();
}
