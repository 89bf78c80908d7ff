package lockfence;

import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Executor;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.function.Function;

/**
 * Decides which requests to one primary have {@code DEFER}. A server that waits for its replicas holds each reply, and the
 * connection with it. So a request among others gets its reply at once, and {@link Receipts} keeps that from the caller.
 */
final class Deferral {
    /** After a null receipt, nothing is deferred for this long. The setting can be turned on at any time. */
    private static final Duration PLAIN_FOR = Duration.ofSeconds(5);
    /** {@code CONFIRM} ignores the token. */
    private static final int ANY_TOKEN = 1;

    private final Receipts receipts;
    /** Requests whose callers wait. */
    private final AtomicInteger open = new AtomicInteger();

    private volatile boolean isAllowed;
    private volatile Deadline plainUntil = Deadline.now();

    interface Transmitter {
        /** Sends the request in this form. {@code onReply} runs as the reply arrives, and never blocks. */
        CompletableFuture<Object> transmit(Form form, Runnable onReply);
    }

    Deferral(Receipts receipts) {
        this.receipts = receipts;
    }

    /** Whether the connection can carry deferred requests. */
    void setAllowed(boolean isAllowed) {
        this.isAllowed = isAllowed;
    }

    /** Completes with the usual reply, once the replicas have it. */
    CompletableFuture<Object> send(Request request, Transmitter transmitter) {
        if (request.isProbe()) {
            return transmitter.transmit(Form.PLAIN, () -> {});
        }
        // A CONFIRM costs a round trip to the primary, which a lone request would not repay.
        boolean isAmongOthers = open.getAndIncrement() > 0;
        CompletableFuture<Object> result = isAmongOthers && mayDefer(request)
                ? sendDeferred(request, transmitter)
                : transmitter.transmit(Form.PLAIN, () -> {});
        return result.whenComplete((usual, failure) -> open.decrementAndGet());
    }

    private CompletableFuture<Object> sendDeferred(Request request, Transmitter transmitter) {
        CompletableFuture<Deadline> arrived = new CompletableFuture<>();
        return transmitter
                .transmit(Form.DEFERRED, () -> arrived.complete(Deadline.now()))
                .thenCompose(reply -> confirm(request, reply, arrived.getNow(Deadline.now()), Background.THREADS));
    }

    /**
     * For a pipeline that has a connection of its own, and so needs only one {@code CONFIRM} after its last reply. All
     * outcomes are done when this returns, as are those that {@code transmit} returns.
     */
    List<CompletableFuture<Object>> sendTogether(
            List<Request> requests, Function<List<Request>, List<CompletableFuture<Object>>> transmit) {
        if (!requests.stream().allMatch(Request::isDeferrable)) {
            return transmit.apply(requests);
        }
        List<CompletableFuture<Object>> replies =
                transmit.apply(requests.stream().map(Form.DEFERRED::of).toList());
        List<Runnable> confirmations = new ArrayList<>();
        List<CompletableFuture<Object>> outcomes = new ArrayList<>();
        for (int index = 0; index < requests.size(); index++) {
            Request request = requests.get(index);
            outcomes.add(replies.get(index)
                    .thenCompose(reply -> confirm(request, reply, Deadline.now(), confirmations::add)));
        }
        confirmations.forEach(Runnable::run);
        outcomes.forEach(Deadline.after(Deadline.FOREVER)::awaitUninterruptibly);
        return outcomes;
    }

    /** Waits for the confirmation of a transaction, which shares its {@code CONFIRM} with deferred replies. */
    Object awaitConfirmation(Request confirmation) {
        open.incrementAndGet();
        try {
            return Background.join(receipts.confirm(confirmation, Deadline.now(), Runnable::run));
        } finally {
            open.decrementAndGet();
        }
    }

    private boolean mayDefer(Request request) {
        return isAllowed
                && plainUntil.hasPassed()
                && request.isDeferrable()
                && !request.isAtFence()
                && !receipts.isForbidden();
    }

    private CompletableFuture<Object> confirm(Request request, Object reply, Deadline arrived, Executor sender) {
        Object usual = Form.DEFERRED.usualReply(reply);
        if (!Form.isPair(reply)) {
            return CompletableFuture.completedFuture(usual);
        }
        Object receipt = ((List<?>) reply).get(0);
        if (receipt == null) { // the server does not wait for replicas, so the reply is final
            plainUntil = Deadline.after(PLAIN_FOR);
            return CompletableFuture.completedFuture(usual);
        }
        return receipts.confirm(Request.confirmation(request.key(), ANY_TOKEN, receipt), arrived, sender)
                .handle((confirmed, failure) -> {
                    if (failure != null) {
                        throw UnavailableException.unconfirmed("request", Background.unwrap(failure));
                    }
                    return usual;
                });
    }
}
