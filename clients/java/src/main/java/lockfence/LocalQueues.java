package lockfence;

import java.time.Duration;
import java.util.ArrayDeque;
import java.util.Deque;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.ConcurrentMap;
import java.util.concurrent.Semaphore;
import java.util.concurrent.TimeUnit;

/**
 * This process's waiters for each lock. Only the first of them is in the server's queue, so they need one connection,
 * and processes take turns however many waiters each has.
 */
final class LocalQueues {
    private static final long MIN_POLL_MS = 10;
    private static final long MAX_POLL_MS = 1000;

    /** A queue is used only inside the map's atomic operations. */
    private final ConcurrentMap<String, Deque<Ticket>> queues = new ConcurrentHashMap<>();

    Ticket join(String name) {
        Ticket ticket = new Ticket(name);
        queues.compute(name, (key, found) -> {
            Deque<Ticket> queue = found == null ? new ArrayDeque<>() : found;
            ticket.first = queue.isEmpty();
            queue.add(ticket);
            return queue;
        });
        return ticket;
    }

    /** Lets the lock's first waiter ask at once, if it polls. */
    void wakeFirst(String name) {
        queues.computeIfPresent(name, (key, queue) -> {
            queue.getFirst().wake();
            return queue;
        });
    }

    /** For waiters without a connection to block. Together they send about 1,000 requests a second. */
    Duration pollInterval() {
        return Duration.ofMillis(Math.max(MIN_POLL_MS, Math.min(MAX_POLL_MS, queues.size())));
    }

    final class Ticket implements AutoCloseable {
        private final String name;
        private final Semaphore wakeups = new Semaphore(0);
        private volatile boolean first;

        private Ticket(String name) {
            this.name = name;
        }

        boolean isFirst() {
            return first;
        }

        /** Ends early if this ticket becomes the first, or if this process releases the lock. */
        void sleep(Deadline until) throws InterruptedException {
            if (wakeups.tryAcquire(until.nanosLeft(), TimeUnit.NANOSECONDS)) {
                wakeups.drainPermits();
            }
        }

        private void wake() {
            wakeups.release();
        }

        @Override
        public void close() {
            queues.computeIfPresent(name, (key, queue) -> {
                queue.remove(this);
                if (queue.isEmpty()) {
                    return null;
                }
                if (first) {
                    queue.getFirst().first = true;
                    queue.getFirst().wake();
                }
                return queue;
            });
        }
    }
}
