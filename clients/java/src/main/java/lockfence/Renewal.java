package lockfence;

import java.time.Duration;
import java.util.Optional;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Future;

/** Drives one lease: renews it, checks it in between, and notices its loss. It never blocks the timer. */
final class Renewal {
    private static final Duration CHECK_INTERVAL = Duration.ofMillis(750);
    private static final Duration RETRY_PAUSE = Duration.ofMillis(100);
    private static final String NOT_THE_HOLDER = "the server no longer has its lease: it expired, or was broken";

    final String name;
    final long token;
    /** Completes with the message of a loss. Its listeners run under this object's monitor, and must not block. */
    final CompletableFuture<String> loss = new CompletableFuture<>();

    private final Session session;
    private final String owner;
    private final boolean renews;

    private Duration ttl;
    private Deadline validUntil;
    private Deadline renewAt;
    private Future<?> timer;
    /** There is one request at a time, so that an old renewal cannot overtake a newer TTL. */
    private CompletableFuture<?> pending = CompletableFuture.completedFuture(null);

    private String lastFailure = "";
    private boolean stopped;

    private Renewal(Session session, String name, String owner, long token, LockOptions options) {
        this.session = session;
        this.name = name;
        this.owner = owner;
        this.token = token;
        this.ttl = options.ttl;
        this.renews = options.renews;
    }

    /** The server began the lease after {@code sent}. */
    static Renewal start(Session session, String name, String owner, long token, LockOptions options, Deadline sent) {
        Renewal renewal = new Renewal(session, name, owner, token, options);
        renewal.countFrom(sent);
        session.add(renewal);
        return renewal;
    }

    /** Looks at the clock itself: after a freeze, the caller may run before the timer does. */
    synchronized boolean isHeld() {
        if (!stopped && validUntil.hasPassed()) {
            // Only ShedLock's locks are not renewed.
            lose(
                    renews
                            ? "its lease ended before the server confirmed a renewal" + lastFailure
                            : "its job has run for longer than lockAtMostFor");
        }
        return !stopped;
    }

    synchronized Duration remaining() {
        return isHeld() ? Duration.ofNanos(validUntil.nanosLeft()) : Duration.ZERO;
    }

    Optional<String> lossMessage() {
        return isHeld() ? Optional.empty() : Optional.ofNullable(loss.getNow(null));
    }

    synchronized void lose(String reason) {
        if (!stopped) {
            stop();
            report(reason);
        }
    }

    /** Renews the lease now, with a new TTL. Says whether it is still held. */
    boolean extend(Duration newTtl) {
        CompletableFuture<Void> mine = new CompletableFuture<>();
        try {
            replacePending(mine).join();
            Deadline sent = Deadline.now();
            synchronized (this) {
                if (!isHeld()) {
                    return false;
                }
                ttl = newTtl;
                validUntil = validUntil.orEarlier(endOfLease(sent)); // a shorter TTL counts also without a reply
            }
            renewed(session.driver.call(Request.of("LOCK.EXTEND", name, owner, newTtl.toMillis())), sent);
            return isHeld();
        } finally {
            mine.complete(null);
        }
    }

    /** Call this once. A lost lease is released too: the server may have accepted a renewal whose reply was lost. */
    void release(Deadline keepUntil) {
        boolean wasHeld;
        CompletableFuture<?> last;
        Release release;
        synchronized (this) {
            wasHeld = isHeld();
            stop();
            last = pending;
            release = new Release(session, name, owner, ttl, keepUntil);
        }
        if (session.driver.isOnEventLoop()) {
            session.finishBeforeClose(last.thenCompose(done -> release.inBackground()));
            return;
        }
        if (!keepUntil.hasPassed()) {
            last.join(); // a renewal that arrived later would cut the minimum time
        }
        if (!release.now() && wasHeld) {
            report(NOT_THE_HOLDER);
        }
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
        if (!pending.isDone()) {
            retrySoon();
            return;
        }
        Deadline sent = Deadline.now();
        boolean isRenewal = renews && renewAt.hasPassed();
        Request request = isRenewal
                ? Request.of("LOCK.EXTEND", name, owner, ttl.toMillis())
                : Request.of("FENCE.CHECK", name, token);
        schedule(sent.plus(CHECK_INTERVAL));
        pending = session.driver.send(request).handle((reply, failure) -> {
            if (failure != null) {
                failed(Background.unwrap(failure), isRenewal);
            } else if (isRenewal) {
                renewed(reply, sent);
            }
            return null;
        });
    }

    private synchronized void renewed(Object reply, Deadline sent) {
        if (reply.equals(0L)) {
            lose(NOT_THE_HOLDER);
        } else if (isHeld()) { // a reply that arrives after the lease has ended proves nothing
            countFrom(sent);
        }
    }

    private synchronized void failed(Throwable failure, boolean isRenewal) {
        if (failure instanceof FencedException || ServerErrors.hasCode(failure, "WRONGTYPE")) {
            lose(failure.getMessage());
        } else if (!stopped) {
            lastFailure = " (" + failure.getMessage() + ")";
            if (isRenewal) {
                retrySoon();
            }
        }
    }

    private void retrySoon() {
        schedule(Deadline.after(RETRY_PAUSE).orEarlier(Deadline.after(ttl.dividedBy(20))));
    }

    private synchronized void countFrom(Deadline sent) {
        validUntil = endOfLease(sent);
        renewAt = sent.plus(ttl.dividedBy(4));
        lastFailure = "";
        schedule(renews ? renewAt.orEarlier(Deadline.after(CHECK_INTERVAL)) : Deadline.after(CHECK_INTERVAL));
    }

    /** A hundredth early, because the server's clock may run faster than ours. */
    private Deadline endOfLease(Deadline sent) {
        return sent.plus(ttl).plus(ttl.dividedBy(-100));
    }

    /** The next tick comes at the latest when a renewal becomes due, or the lease ends. */
    private void schedule(Deadline time) {
        if (timer != null) {
            timer.cancel(false);
        }
        Deadline next = renewAt.hasPassed() ? time : time.orEarlier(renewAt);
        timer = session.schedule(next.orEarlier(validUntil), this::tick);
    }

    private void stop() {
        stopped = true;
        timer.cancel(false);
        session.remove(this);
    }

    private void report(String reason) {
        String message = "lock " + Names.quoted(name) + " is lost: " + reason;
        loss.complete(message);
        Background.THREADS.execute(() -> Background.warn(message));
    }
}
