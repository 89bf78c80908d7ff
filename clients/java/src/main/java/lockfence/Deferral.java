package lockfence;

import java.time.Duration;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.function.Function;

/**
 * Decides which requests to one primary have {@code DEFER}. A server that waits for its replicas holds each reply, and the
 * connection with it. So a request among many gets its reply at once, and {@link Receipts} keeps that from the caller.
 */
final class Deferral {
    /** So many open requests are held. A {@code CONFIRM} costs a round trip, which only more requests repay. */
    private static final int MAX_HELD = 8;
    /** The setting can be turned on at any time. */
    private static final Duration ASK_AGAIN = Duration.ofSeconds(5);
    /** {@code CONFIRM} ignores the token. */
    private static final int ANY_TOKEN = 1;

    private final Receipts receipts;
    /** All primaries of a client share it. False once {@code LOCK.INFO} has been refused. */
    private final AtomicBoolean mayAsk;

    /** Requests whose callers wait. */
    private int open;
    /** Counts the connections. An answer holds only for the one on which it was asked for. */
    private long connection;

    private boolean isAllowed;
    private boolean defers;
    private boolean deferredBeforeReconnect;
    /** Null unless one is under way. */
    private Question question;

    private Deadline askAt = Deadline.now();

    /** The question is null unless the request is one. */
    private record Decision(Form form, long connection, Question question) {}

    /** Its end has the failure, or null. */
    private record Question(long connection, CompletableFuture<Throwable> end) {
        /** If the connection has failed, a request that has waited fails too, and does not wait for a timeout of its own. */
        CompletableFuture<Void> awaitEnd() {
            return end.thenAccept(failure -> {
                if (UnavailableException.isOfConnection(failure)) {
                    throw UnavailableException.unsent(failure.getCause());
                }
            });
        }
    }

    Deferral(Receipts receipts, AtomicBoolean mayAsk) {
        this.receipts = receipts;
        this.mayAsk = mayAsk;
    }

    /** Forgets the answer, because the new connection may lead to another server. */
    synchronized void reconnected(boolean allowsDeferring) {
        connection++;
        isAllowed = allowsDeferring;
        deferredBeforeReconnect |= defers;
        defers = false;
        question = null;
        askAt = Deadline.now();
    }

    /**
     * Completes when it is time to {@link #send} the request. A request for a lock or a renewal waits for an answer that is
     * under way, so that a burst is not held one by one. A holder that takes no more locks asks with {@code LOCK.INFO}.
     *
     * @param start sends a question, and returns at once
     */
    CompletableFuture<Void> prepare(Request request, Function<Request, CompletableFuture<Object>> start) {
        Question mine = null;
        Question awaited;
        synchronized (this) {
            boolean isAmongMany = open >= MAX_HELD;
            if ((isAmongMany || deferredBeforeReconnect) && needsAnswer() && mayAsk.get() && request.isOfHolder()) {
                mine = newQuestion();
            }
            awaited = isAmongMany && request.isOfLock() && request.isDeferrable() ? question : null;
        }
        if (mine != null) {
            askForInfo(request, mine, start);
        }
        return awaited == null ? CompletableFuture.completedFuture(null) : awaited.awaitEnd();
    }

    /** Completes with the usual reply, once the replicas have it. {@code transmit} sends the request in one form. */
    CompletableFuture<Object> send(Request request, Function<Form, CompletableFuture<Object>> transmit) {
        if (request.isProbe()) {
            return transmit.apply(Form.PLAIN);
        }
        Decision decision = enter(request);
        CompletableFuture<Object> reply = transmit.apply(decision.form);
        CompletableFuture<Object> result = switch (decision.form) {
            case PLAIN -> reply;
            case WITH_INFO ->
                reply.whenComplete((info, failure) -> answered(decision.question, info, failure))
                        .thenApply(Form.WITH_INFO::usualReply);
            case DEFERRED -> reply.thenCompose(pair -> confirm(request, pair, decision.connection));
        };
        return result.whenComplete((usual, failure) -> leave());
    }

    /** Waits for the confirmation of a transaction, which shares its {@code CONFIRM} with deferred replies. */
    Object awaitConfirmation(Request confirmation) {
        var unused = enter(confirmation);
        try {
            return Background.join(receipts.confirm(confirmation, Runnable::run));
        } finally {
            leave();
        }
    }

    private CompletableFuture<Object> confirm(Request request, Object reply, long sentOn) {
        Object usual = Form.DEFERRED.usualReply(reply);
        if (!Form.isPair(reply)) {
            return CompletableFuture.completedFuture(usual);
        }
        Object receipt = ((List<?>) reply).get(0);
        if (receipt == null) {
            learn(false, sentOn); // the setting is off by now, so the reply is final
            return CompletableFuture.completedFuture(usual);
        }
        return receipts.confirm(Request.confirmation(request.key(), ANY_TOKEN, receipt), Background.THREADS)
                .handle((confirmed, failure) -> {
                    if (failure != null) {
                        throw UnavailableException.unconfirmed("request", Background.unwrap(failure));
                    }
                    return usual;
                });
    }

    private synchronized Decision enter(Request request) {
        boolean isAmongMany = open++ >= MAX_HELD;
        if (defers && isAmongMany && request.isDeferrable() && !request.isAtFence() && !receipts.isForbidden()) {
            return new Decision(Form.DEFERRED, connection, null);
        }
        return request.isAcquire() && !request.asksForInfo() && needsAnswer()
                ? new Decision(Form.WITH_INFO, connection, newQuestion())
                : new Decision(Form.PLAIN, connection, null);
    }

    private synchronized void leave() {
        open--;
    }

    private boolean needsAnswer() {
        return isAllowed && !defers && question == null && askAt.hasPassed();
    }

    private Question newQuestion() {
        question = new Question(connection, new CompletableFuture<>());
        return question;
    }

    private void askForInfo(Request request, Question asked, Function<Request, CompletableFuture<Object>> start) {
        var unused = start.apply(Request.of("LOCK.INFO", request.key())).whenComplete((info, wrapped) -> {
            Throwable failure = Background.unwrap(wrapped);
            if (ServerErrors.hasCode(failure, "NOPERM") || ServerErrors.hasCode(failure, "ERR")) {
                mayAsk.set(false);
            }
            answered(asked, info, failure);
        });
    }

    /** A failure tells nothing, and neither does the null for a lock that the server does not know. */
    private void answered(Question asked, Object info, Throwable failure) {
        synchronized (this) {
            if (info != null) {
                learn(Long.valueOf(1).equals(Replies.toMap(info).get("defer")), asked.connection);
            }
            if (asked.equals(question)) {
                question = null;
            }
        }
        asked.end.complete(Background.unwrap(failure));
    }

    private synchronized void learn(boolean answer, long askedOn) {
        if (askedOn == connection) {
            defers = answer;
            deferredBeforeReconnect = false;
            askAt = Deadline.after(ASK_AGAIN);
        }
    }
}
