package lockfence;

import java.lang.System.Logger.Level;
import java.time.Duration;
import java.util.Queue;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentLinkedQueue;
import java.util.concurrent.Executor;
import java.util.concurrent.TimeUnit;

/** Logs on a thread of its own. A handler blocks while its output is full, which must cost no lock. */
final class Log {
    /** Nobody waits for a log that is further behind than this. */
    private static final Duration PATIENCE = Duration.ofSeconds(1);

    private static final Executor THREAD = Background.oneThread("lockfence-log");
    /** For each line that is not written yet, when the patience with it ends. */
    private static final Queue<Deadline> UNWRITTEN = new ConcurrentLinkedQueue<>();

    private Log() {}

    /** Never waits. */
    static void warn(String message) {
        add(Level.WARNING, message, null);
    }

    static void add(Level level, String message, Throwable cause) {
        UNWRITTEN.add(Deadline.after(PATIENCE));
        THREAD.execute(() -> {
            try {
                write(level, message, cause);
            } finally {
                UNWRITTEN.remove();
            }
        });
    }

    /** Completes when the log has all earlier lines, or has stalled. */
    static CompletableFuture<Void> written() {
        Deadline oldest = UNWRITTEN.peek();
        if (oldest == null || oldest.hasPassed()) {
            return CompletableFuture.completedFuture(null);
        }
        return CompletableFuture.runAsync(() -> {}, THREAD)
                .completeOnTimeout(null, oldest.nanosLeft(), TimeUnit.NANOSECONDS);
    }

    /** For a caller whose program may end next. */
    static void flush() {
        written().join();
    }

    /** When the JVM exits, a hook of the JDK removes the log's handlers. Then the line goes to standard error. */
    private static void write(Level level, String message, Throwable cause) {
        if (isExiting()) {
            System.err.println("lockfence: " + level + ": " + message + (cause == null ? "" : ": " + cause));
        } else {
            System.getLogger("lockfence").log(level, message, cause);
        }
    }

    private static boolean isExiting() {
        try {
            Runtime.getRuntime().removeShutdownHook(Thread.currentThread());
            return false;
        } catch (IllegalStateException exiting) {
            return true;
        }
    }
}
