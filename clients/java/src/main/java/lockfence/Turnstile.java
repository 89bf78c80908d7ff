package lockfence;

import java.time.Duration;
import java.util.ArrayDeque;
import java.util.Deque;
import java.util.List;
import java.util.Optional;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.ConcurrentMap;
import java.util.concurrent.TimeoutException;
import java.util.function.BooleanSupplier;
import java.util.function.Supplier;

/**
 * Lets only a few requests of one kind run at a time at each node. So a crowd takes few threads and connections, and a
 * node that hangs delays only its own requests. If the node does not answer, the requests in line fail with the first.
 */
final class Turnstile {
    private static final Duration PATIENCE = Duration.ofSeconds(10);
    private static final Duration PATIENCE_AFTER_A_WAIT = Duration.ofSeconds(3);

    private final int width;
    private final BooleanSupplier timesOutSoon;
    private final ConcurrentMap<Object, Line> lines = new ConcurrentHashMap<>();

    Turnstile(int width) {
        this(width, () -> true);
    }

    /** {@code timesOutSoon} says whether the driver's timeouts end a request to a node that hangs within seconds. */
    Turnstile(int width, BooleanSupplier timesOutSoon) {
        this.width = Math.max(1, width);
        this.timesOutSoon = timesOutSoon;
    }

    /** Runs the request on this thread. */
    Object pass(Object node, Optional<Deadline> waitEnds, Supplier<Object> request) throws InterruptedException {
        Line line = lineOf(node);
        CompletableFuture<Long> turn = line.enter();
        if (!turn.isDone()) {
            line.await(turn, waitEnds.orElse(Deadline.after(Deadline.FOREVER)));
        }
        return run(line, turn, request);
    }

    /** As {@link #pass}, but only the timeouts of the requests ahead end the wait for a turn. */
    Object passUninterruptibly(Object node, Supplier<Object> request) {
        Line line = lineOf(node);
        return run(line, line.enter(), request);
    }

    private static Object run(Line line, CompletableFuture<Long> turn, Supplier<Object> request) {
        long answersBefore = Background.join(turn);
        Throwable failure = null;
        try {
            return request.get();
        } catch (RuntimeException error) {
            failure = error;
            throw error;
        } finally {
            line.leave(answersBefore, failure);
        }
    }

    /** Returns at once. {@code start} must not block. */
    CompletableFuture<Object> passLater(Object node, Supplier<CompletableFuture<Object>> start) {
        Line line = lineOf(node);
        return line.enter()
                .thenCompose(answersBefore -> start.get()
                        .whenComplete((reply, failure) -> line.leave(answersBefore, Background.unwrap(failure))));
    }

    /** Whether more than this many requests wait for their turns at any node. */
    boolean hasLineLongerThan(int length) {
        return lines.values().stream().anyMatch(line -> line.length() > length);
    }

    private Line lineOf(Object node) {
        return lines.computeIfAbsent(node, key -> new Line());
    }

    /** A turn completes with the number of answers so far, and never under the monitor. */
    private final class Line {
        private final Deque<CompletableFuture<Long>> turns = new ArrayDeque<>();
        private int running;
        private long answers;
        private volatile Deadline answeredAt = Deadline.now();

        synchronized int length() {
            return turns.size();
        }

        synchronized CompletableFuture<Long> enter() {
            if (running < width) {
                running++;
                return CompletableFuture.completedFuture(answers);
            }
            turns.add(new CompletableFuture<>());
            return turns.getLast();
        }

        void await(CompletableFuture<Long> turn, Deadline waitEnds) throws InterruptedException {
            try {
                Deadline entered = Deadline.now();
                Deadline end = endOfPatience(entered, waitEnds);
                while (!end.hasPassed() && !end.await(turn)) {
                    end = endOfPatience(entered, waitEnds);
                }
                if (!turn.isDone() && withdraw(turn)) {
                    throw UnavailableException.unsent(
                            new TimeoutException("earlier requests still wait for their replies"));
                }
            } catch (InterruptedException interrupt) {
                if (!withdraw(turn)) {
                    var unused = turn.thenRun(this::admitNext);
                }
                throw interrupt;
            }
        }

        /**
         * The patience lasts for as long as the requests ahead get answers, because only the server knows whether a lock
         * is held. A driver's timeouts are the better judge: in a burst, a thread can wait long to run and see its reply.
         */
        private Deadline endOfPatience(Deadline entered, Deadline waitEnds) {
            if (timesOutSoon.getAsBoolean()) {
                return Deadline.after(Deadline.FOREVER);
            }
            Deadline moved = answeredAt.orLater(entered);
            return moved.plus(PATIENCE).orEarlier(moved.orLater(waitEnds).plus(PATIENCE_AFTER_A_WAIT));
        }

        void leave(long answersBefore, Throwable failure) {
            for (CompletableFuture<Long> turn : record(answersBefore, failure)) {
                turn.completeExceptionally(UnavailableException.unsent(failure.getCause()));
            }
            admitNext();
        }

        /** Returns the turns that fail too: all, if the node has answered no request since this one began. */
        private synchronized List<CompletableFuture<Long>> record(long answersBefore, Throwable failure) {
            if (!UnavailableException.isOfConnection(failure)) {
                answers++;
                answeredAt = Deadline.now();
            } else if (answers == answersBefore) {
                List<CompletableFuture<Long>> all = List.copyOf(turns);
                turns.clear();
                return all;
            }
            return List.of();
        }

        @SuppressWarnings("CollectionUndefinedEquality") // identity is meant
        private synchronized boolean withdraw(CompletableFuture<Long> turn) {
            return turns.remove(turn);
        }

        private void admitNext() {
            CompletableFuture<Long> next;
            long answersSoFar;
            synchronized (this) {
                next = turns.poll();
                answersSoFar = answers;
                if (next == null) {
                    running--;
                    return;
                }
            }
            next.complete(answersSoFar);
        }
    }
}
