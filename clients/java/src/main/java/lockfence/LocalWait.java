package lockfence;

import java.time.Duration;
import java.util.List;
import java.util.stream.Stream;

/**
 * A caller's positions in this process's queues. The server learns of the time spent there only from {@code WAITED}. A
 * thread has two positions if it has first stood in the line of a {@link FencedLock}.
 */
record LocalWait(List<LocalQueues.Waiter> positions) {
    static final LocalWait NONE = new LocalWait(List.of());

    private static final long MAX_MS = Duration.ofDays(365).toMillis();

    LocalWait andAs(LocalQueues.Waiter next) {
        return new LocalWait(Stream.concat(positions.stream(), Stream.of(next)).toList());
    }

    /** Returns the same request if the caller has not waited. */
    Request addTo(Request acquire) {
        long longestMs = 0;
        for (LocalQueues.Waiter position : positions) {
            longestMs = Math.max(longestMs, position.waitedMs());
        }
        return longestMs == 0 ? acquire : acquire.with("WAITED", Math.min(longestMs, MAX_MS));
    }

    /** Whether one of the queues has learned that the server accepts the option only from readers. */
    boolean isOnlyForReaders() {
        for (LocalQueues.Waiter position : positions) {
            if (position.lastAnswer().refusesWaited()) {
                return true;
            }
        }
        return false;
    }

    /** The reply of module 2.0.0 in any other mode. The request has changed nothing. */
    static boolean isRefusedBy(LockfenceException failure) {
        return "ERR WAITED needs SHARED".equals(failure.getMessage());
    }
}
