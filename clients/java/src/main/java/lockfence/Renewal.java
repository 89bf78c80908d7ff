package lockfence;

import java.time.Duration;
import java.util.Optional;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Future;

/** Drives one lease: renews it, checks it in between, and notices its loss. It never blocks the timer. */
final class Renewal {
    private static final Duration CHECK_INTERVAL = Duration.ofMillis(750);
    private static final String NOT_THE_HOLDER = "the server no longer has its lease: it expired, or was broken";

    final String name;
    final long token;
    /** Completes with the message of a loss. Its listeners run under this object's monitor, and must not block. */
    final CompletableFuture<String> loss = new CompletableFuture<>();

    private final Session session;
    private final String owner;
    private final LockOptions.Renewing renewing;

    private Duration ttl;
    private Deadline validUntil;
    private Deadline renewAt;
    private Deadline checkAt;
    /** The end of {@code maxHold}. */
    private Deadline holdUntil;
    /** The end of {@code holdAtLeast}. */
    private Deadline keepUntil;

    private Future<?> timer;
    /** There is one renewal at a time, so that an old one cannot overtake a newer TTL. */
    private CompletableFuture<?> pending = CompletableFuture.completedFuture(null);

    private CompletableFuture<?> pendingCheck = CompletableFuture.completedFuture(null);
    private String lastFailure = "";
    private boolean stopped;

    private Renewal(Session session, String name, String owner, long token, LockOptions options) {
        this.session = session;
        this.name = name;
        this.owner = owner;
        this.token = token;
        this.ttl = options.ttl;
        this.renewing = options.renewing;
        this.holdUntil = session.after(Deadline.FOREVER);
        this.keepUntil = session.now();
    }

    /** The server began the lease after {@code sent}. */
    static Renewal start(Session session, String name, String owner, long token, LockOptions options, Deadline sent) {
        Renewal renewal = new Renewal(session, name, owner, token, options);
        renewal.countFrom(sent);
        session.add(renewal);
        return renewal;
    }

    /** The least and the most time to hold the lock count from now. */
    synchronized void limit(LockOptions options) {
        keepUntil = session.after(options.holdAtLeast);
        holdUntil = session.after(options.maxHold);
        if (!stopped && holdUntil.isBefore(checkAt)) {
            schedule();
        }
    }

    /** Looks at the clock itself: after a freeze, the caller may run before the timer does. */
    synchronized boolean isHeld() {
        if (!stopped && holdUntil.hasPassed()) {
            lose("it was held for as long as maxHold allows");
            releaseInBackground();
        } else if (!stopped && validUntil.hasPassed()) {
            lose(
                    renewing.isWanted().getAsBoolean()
                            ? "its lease ended before the server confirmed a renewal" + lastFailure
                            : renewing.otherwise());
        }
        return !stopped;
    }

    synchronized boolean hasReachedMaxHold() {
        return holdUntil.hasPassed();
    }

    synchronized Duration remaining() {
        return isHeld() ? Duration.ofNanos(validUntil.orEarlier(holdUntil).nanosLeft()) : Duration.ZERO;
    }

    Optional<String> lossMessage() {
        return isHeld() ? Optional.empty() : Optional.ofNullable(loss.getNow(null));
    }

    synchronized void lose(String reason) {
        if (!stopped) {
            stop();
            report(reason);
            if (!holdUntil.hasPassed() && holdUntil.isBefore(validUntil)) {
                // The server may still have the lease, as that of a group's other member.
                timer = session.schedule(holdUntil, this::releaseInBackground);
            }
        }
    }

    /** Renews the lease now, with a new TTL. Says whether it is still held. */
    boolean extend(Duration newTtl) {
        CompletableFuture<Void> mine = new CompletableFuture<>();
        try {
            session.await(replacePending(mine));
            Deadline sent = session.now();
            synchronized (this) {
                if (!isHeld()) {
                    return false;
                }
                ttl = newTtl;
                // A shorter TTL counts also without a reply.
                validUntil = validUntil.orEarlier(endOfLease(sent));
                renewAt = renewAt.orEarlier(sent.plus(ttl.dividedBy(4)));
                schedule();
            }
            renewed(session.driver.call(Request.of("LOCK.EXTEND", name, owner, newTtl.toMillis())), sent);
            return isHeld();
        } finally {
            mine.complete(null);
        }
    }

    /** Call this once. A lost lease is released too: the server may have accepted a renewal whose reply was lost. */
    void release() {
        boolean wasHeld;
        CompletableFuture<?> last;
        Release release;
        synchronized (this) {
            wasHeld = isHeld();
            stop();
            last = keepUntil.hasPassed() ? CompletableFuture.completedFuture(null) : pending;
            release = new Release(session, name, owner, ttl, keepUntil);
        }
        if (session.driver.isOnEventLoop()) {
            releaseInBackground();
            return;
        }
        session.await(last); // a renewal that arrived later would cut the minimum time
        if (!release.now() && wasHeld) {
            report(NOT_THE_HOLDER);
        }
    }

    private synchronized void releaseInBackground() {
        Release release = new Release(session, name, owner, ttl, keepUntil);
        session.finishBeforeClose(pending.thenCompose(done -> release.inBackground()));
    }

    private synchronized CompletableFuture<?> replacePending(CompletableFuture<?> next) {
        CompletableFuture<?> earlier = pending;
        pending = next;
        return earlier;
    }

    private synchronized void tick() {
        if (!isHeld()) {
            return;
        }
        if (renewAt.hasPassed()) {
            renew();
        }
        if (checkAt.hasPassed()) {
            checkAt = session.after(CHECK_INTERVAL);
            if (pendingCheck.isDone()) {
                pendingCheck = session.probe(name, token).exceptionally(this::failed);
            }
        }
        schedule();
    }

    private void renew() {
        renewAt = validUntil; // until the outcome sets another time
        if (!pending.isDone()) {
            retrySoon();
        } else if (renewing.isWanted().getAsBoolean()) {
            Deadline sent = session.now();
            pending = session.driver
                    .send(Request.of("LOCK.EXTEND", name, owner, ttl.toMillis()))
                    .thenAccept(reply -> renewed(reply, sent))
                    .exceptionally(failure -> {
                        retrySoon();
                        return failed(failure);
                    });
        }
    }

    private synchronized void renewed(Object reply, Deadline sent) {
        if (Long.valueOf(0).equals(reply)) {
            lose(NOT_THE_HOLDER);
        } else if (isHeld()) { // a reply that arrives after the lease has ended proves nothing
            countFrom(sent);
        }
    }

    private synchronized Void failed(Throwable wrapped) {
        Throwable failure = Background.unwrap(wrapped);
        if (failure instanceof FencedException || ServerErrors.hasCode(failure, "WRONGTYPE")) {
            lose(failure.getMessage());
        } else {
            lastFailure = " (" + failure.getMessage() + ")";
        }
        return null;
    }

    private synchronized void retrySoon() {
        renewAt = session.after(session.retryPause()).orEarlier(session.after(ttl.dividedBy(20)));
        schedule();
    }

    private synchronized void countFrom(Deadline sent) {
        validUntil = endOfLease(sent);
        renewAt = sent.plus(ttl.dividedBy(4));
        checkAt = session.after(CHECK_INTERVAL);
        lastFailure = "";
        schedule();
    }

    /** 1 % and 2 ms early, because the server's clock may run faster than ours, and counts whole milliseconds. */
    private Deadline endOfLease(Deadline sent) {
        return sent.plus(ttl.minus(ttl.dividedBy(100)).minusMillis(2));
    }

    private void schedule() {
        if (timer != null) {
            timer.cancel(false);
        }
        if (!stopped) {
            timer = session.schedule(
                    renewAt.orEarlier(checkAt).orEarlier(validUntil).orEarlier(holdUntil), this::tick);
        }
    }

    private void stop() {
        stopped = true;
        timer.cancel(false);
        session.remove(this);
    }

    private void report(String reason) {
        String message = "lock " + Names.quoted(name) + " is lost: " + reason;
        loss.complete(message);
        Log.warn(message);
    }
}
