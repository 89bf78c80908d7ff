package lockfence;

import static java.util.stream.Collectors.partitioningBy;
import static java.util.stream.Collectors.toCollection;

import java.time.Duration;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.HashSet;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Executor;
import java.util.function.Function;
import java.util.function.ToIntFunction;

/**
 * Results that wait until the replicas have them. Each receipt has one {@code CONFIRM} under way. It covers only the
 * results that had arrived before it was sent, so later results gather for the next one.
 */
final class Receipts {
    private static final int SLOTS_TO_TRY = 3;
    private static final Duration WAIT_FOR_ROOM = Duration.ofSeconds(5);
    private static final Duration LOOK_FOR_ROOM = Duration.ofMillis(1);

    private final Function<Request, Object> call;
    private final ToIntFunction<byte[]> slotOf;
    /** Has an entry for each receipt whose {@code CONFIRM} is under way. */
    private final Map<String, List<Result>> gathered = new HashMap<>();

    private volatile boolean isForbidden;

    private record Result(Request confirmation, Deadline arrived, CompletableFuture<Object> outcome) {}

    /** {@code call} waits for the reply. */
    Receipts(Function<Request, Object> call, ToIntFunction<byte[]> slotOf) {
        this.call = call;
        this.slotOf = slotOf;
    }

    /**
     * Completes as a {@code CONFIRM} of this receipt does that is sent after the result has arrived.
     *
     * @param sender sends it if none is under way. A caller that waits anyway can lend its own thread
     */
    CompletableFuture<Object> confirm(Request confirmation, Deadline arrived, Executor sender) {
        String receipt = confirmation.receipt();
        Result result = new Result(confirmation, arrived, new CompletableFuture<>());
        if (gather(receipt, result)) {
            sender.execute(() -> confirmGathered(receipt));
        }
        return result.outcome;
    }

    /**
     * Takes the reply to a {@code CONFIRM}. Replies arrive in bursts, and the first thread to wake sends it before the others
     * have handed in their results. It covers those too, which saves them a wait for the replicas.
     */
    void noteReply(Request confirmation, Deadline sent, Object reply) {
        if (isOk(reply)) {
            takeArrivedBefore(confirmation.receipt(), sent).forEach(result -> result.outcome.complete(reply));
        }
    }

    /** Whether the user has lacked the permission for a {@code CONFIRM}. Nothing is deferred from then on. */
    boolean isForbidden() {
        return isForbidden;
    }

    /** Any other reply, such as {@code QUEUED}, does not show that the server has waited for its replicas. */
    static Object requireOk(Object reply) {
        if (!isOk(reply)) {
            throw new LockfenceException("CONFIRM was not answered with OK");
        }
        return reply;
    }

    private static boolean isOk(Object reply) {
        return "OK".equals(reply);
    }

    /** Says whether no {@code CONFIRM} was under way. */
    private synchronized boolean gather(String receipt, Result result) {
        boolean isFirst = !gathered.containsKey(receipt);
        gathered.computeIfAbsent(receipt, key -> new ArrayList<>()).add(result);
        return isFirst;
    }

    private synchronized List<Result> takeGathered(String receipt) {
        return gathered.put(receipt, new ArrayList<>());
    }

    private synchronized List<Result> takeArrivedBefore(String receipt, Deadline time) {
        Map<Boolean, List<Result>> byEarliness = gathered.getOrDefault(receipt, List.of()).stream()
                .collect(partitioningBy(result -> result.arrived.isBefore(time), toCollection(ArrayList::new)));
        gathered.replace(receipt, byEarliness.get(false));
        return byEarliness.get(true);
    }

    private synchronized boolean endIfNoneGathered(String receipt) {
        return gathered.remove(receipt, List.of());
    }

    private void confirmGathered(String receipt) {
        List<Result> batch = takeGathered(receipt);
        // The future catches whatever is thrown, so that no result is left waiting.
        CompletableFuture<Object> outcome =
                CompletableFuture.completedFuture(batch).thenApply(this::confirmByAnyKey);
        var unused = outcome.whenComplete((reply, failure) -> {
            if (ServerErrors.hasCode(Background.unwrap(failure), "NOPERM")) {
                isForbidden = true;
            }
            if (UnavailableException.isOfSilence(failure)) {
                batch.addAll(takeGathered(receipt)); // they would wait for a second timeout
            }
            if (!endIfNoneGathered(receipt)) {
                Background.THREADS.execute(() -> confirmGathered(receipt));
            }
            for (Result result : batch) {
                if (failure == null) {
                    result.outcome.complete(reply);
                } else {
                    result.outcome.completeExceptionally(failure);
                }
            }
        });
    }

    /** A key only routes the request. If its slot has moved, another key may still lead to the receipt's server. */
    private Object confirmByAnyKey(List<Result> batch) {
        Set<Integer> tried = new HashSet<>();
        UnavailableException refusal = null;
        for (Result result : batch) {
            if (tried.size() < SLOTS_TO_TRY && tried.add(slotOf.applyAsInt(result.confirmation.key()))) {
                try {
                    return requireOk(callWhenThereIsRoom(result.confirmation));
                } catch (UnavailableException failure) {
                    if (!ServerErrors.leadsElsewhere(failure)) {
                        throw failure;
                    }
                    refusal = failure;
                }
            }
        }
        throw refusal;
    }

    /** The requests have run, so a driver's full queue must not leave them in doubt. */
    private Object callWhenThereIsRoom(Request confirmation) {
        Deadline end = Deadline.after(WAIT_FOR_ROOM);
        while (true) {
            try {
                return call.apply(confirmation);
            } catch (UnavailableException failure) {
                if (!UnavailableException.isOfFullQueue(failure) || end.hasPassed()) {
                    throw failure;
                }
            }
            Deadline.after(LOOK_FOR_ROOM).sleepUninterruptibly();
        }
    }
}
