package lockfence;

import java.lang.System.Logger.Level;
import java.time.Duration;
import java.util.Queue;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentLinkedQueue;
import java.util.concurrent.Executor;

/** A handler blocks while its output is full. So a thread on which a lease depends leaves its lines to another thread. */
final class Log {
    private static final System.Logger LOGGER = System.getLogger("lockfence");

    /** Nobody waits for a log that is further behind than this. */
    private static final Duration PATIENCE = Duration.ofSeconds(1);

    private static final Executor THREAD = Background.oneThread("lockfence-log");
    /** For each line that is not written yet, when it was added. */
    private static final Queue<Deadline> UNWRITTEN = new ConcurrentLinkedQueue<>();

    private Log() {}

    /** Loads this class, and so keeps the logger. The JDK forgets the level and handlers of a logger that nobody keeps. */
    static void keepLogger() {}

    /** Waits for the log. The line then has the context of the caller's thread, such as its MDC. */
    static void warnOnThisThread(String message) {
        write(Level.WARNING, message, null);
    }

    /** Never waits. */
    static void warn(String message) {
        add(Level.WARNING, message, null);
    }

    static void add(Level level, String message, Throwable cause) {
        UNWRITTEN.add(Deadline.now());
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
        return written(PATIENCE);
    }

    /** The log counts as stalled once a line has waited for this long. */
    static CompletableFuture<Void> written(Duration patience) {
        Deadline oldest = UNWRITTEN.peek();
        long nanosLeft = oldest == null ? 0 : oldest.plus(patience).nanosLeft();
        if (nanosLeft == 0) {
            return CompletableFuture.completedFuture(null);
        }
        CompletableFuture<Void> written = CompletableFuture.runAsync(() -> {}, THREAD);
        Background.ifLate(written, Duration.ofNanos(nanosLeft), () -> written.complete(null));
        return written;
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
            LOGGER.log(level, message, cause);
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
