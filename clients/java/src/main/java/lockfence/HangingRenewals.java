package lockfence;

import java.time.Duration;
import java.util.Comparator;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.function.BinaryOperator;
import java.util.function.BooleanSupplier;

/** The renewals of one lease that later requests no longer wait for. Each can still arrive, and then sets its own TTL. */
final class HangingRenewals {
    /** A server that waits for replicas may take this long. */
    private static final Duration MIN_PATIENCE = Duration.ofSeconds(1);

    private record Hanging(CompletableFuture<?> end, Duration ttl) {}

    private final Session session;
    private final Runnable onHang;
    private final List<Hanging> all = new CopyOnWriteArrayList<>();

    HangingRenewals(Session session, Runnable onHang) {
        this.session = session;
        this.onHang = onHang;
    }

    /** How long a renewal may take before its connection is suspect. */
    static Duration patienceFor(Duration ttl) {
        Duration share = ttl.dividedBy(8);
        return share.compareTo(MIN_PATIENCE) > 0 ? share : MIN_PATIENCE;
    }

    /** The result completes when the renewal has ended, or hangs. */
    CompletableFuture<?> watch(CompletableFuture<?> end, Duration ttl, BooleanSupplier hangs) {
        CompletableFuture<?> outOfTheWay = end.copy();
        lookLater(new Hanging(end, ttl), hangs, outOfTheWay);
        return outOfTheWay;
    }

    /** For how long a renewal with this TTL surely keeps the lease, if it is sent now. */
    Duration certainPartOf(Duration ttl) {
        return all.stream().map(Hanging::ttl).reduce(ttl, BinaryOperator.minBy(Comparator.naturalOrder()));
    }

    /** Completes when all that hang now have ended. */
    CompletableFuture<?> end() {
        return CompletableFuture.allOf(all.stream().map(Hanging::end).toArray(CompletableFuture<?>[]::new));
    }

    private void lookLater(Hanging renewal, BooleanSupplier hangs, CompletableFuture<?> outOfTheWay) {
        var unused = session.schedule(
                session.after(session.retryPause()),
                () -> session.driver.dispatch(() -> look(renewal, hangs, outOfTheWay)));
    }

    private void look(Hanging renewal, BooleanSupplier hangs, CompletableFuture<?> outOfTheWay) {
        if (renewal.end.isDone()) {
            return;
        }
        if (!hangs.getAsBoolean()) {
            lookLater(renewal, hangs, outOfTheWay);
            return;
        }
        all.add(renewal);
        var unused = renewal.end.thenRun(() -> all.remove(renewal));
        outOfTheWay.complete(null);
        onHang.run();
    }
}
