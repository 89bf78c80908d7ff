package lockfence;

import java.time.Duration;
import java.util.LinkedHashMap;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.regex.Matcher;
import java.util.regex.Pattern;

/**
 * Warns when the server is the reason that an acquire fails, because applications often take any failure for a busy
 * lock. The limit on warnings is process-wide, since some programs create a client for each job.
 */
final class Failures {
    /** A wait that has kept failing for this long gets a warning although it goes on. */
    static final Duration LONG_FAILURE = Duration.ofSeconds(5);

    private static final Duration INTERVAL = Duration.ofMinutes(10);
    private static final int MAX_CAUSES = 256;

    private static final Pattern ADDRESS = Pattern.compile("\\S+:\\d{2,5}\\b");
    /** An error's code, or the first words of an error that has no code of its own. */
    private static final Pattern KIND = Pattern.compile("(?!ERR )[A-Z]{3,}\\b|(\\S+ ?){0,4}");
    /** The error for an unknown command repeats its arguments, which can be an owner or a password. */
    private static final Pattern ECHO = Pattern.compile("(?s),? with args beginning.*|/\\p{XDigit}{32}");

    /** For each cause, when its next warning is due. The oldest is first. */
    private static final Map<String, Deadline> QUIET_UNTIL = new LinkedHashMap<>();

    private static volatile CompletableFuture<Void> lastLine = CompletableFuture.completedFuture(null);

    private Failures() {}

    /** Never waits for the log. */
    static void acquireFailed(String name, LockfenceException failure) {
        if (!ServerErrors.isInvalidArgument(failure)) {
            warn("lock " + Names.quoted(name) + " could not be acquired", failure);
        }
    }

    /** Never waits for the log. */
    static void waitKeepsFailing(String name, UnavailableException failure) {
        warn(
                "still waiting for lock " + Names.quoted(name) + ", which could not be acquired for "
                        + LONG_FAILURE.toSeconds() + " s; the library keeps trying",
                failure);
    }

    /** Waits until the latest warning is written or the log has stalled, because the caller's program may end next. */
    static void awaitLog() {
        lastLine.join();
    }

    private static void warn(String what, LockfenceException failure) {
        String error = ECHO.matcher(String.valueOf(failure.getMessage())).replaceAll("");
        String cause = causeOf(failure, error);
        synchronized (QUIET_UNTIL) {
            if (startsInterval(cause)) {
                Log.warn(what + ": " + Names.escaped(error));
                lastLine = Log.written();
            }
        }
    }

    /** Only a connection error names its server. The rest of its text varies from one attempt to the next. */
    private static String causeOf(LockfenceException failure, String error) {
        boolean isOfConnection = UnavailableException.isOfConnection(failure);
        Matcher found = (isOfConnection ? ADDRESS : KIND).matcher(error);
        return found.find() ? found.group() : "";
    }

    private static boolean startsInterval(String cause) {
        Deadline quietUntil = QUIET_UNTIL.get(cause);
        if (quietUntil != null && !quietUntil.hasPassed()) {
            return false;
        }
        QUIET_UNTIL.remove(cause);
        QUIET_UNTIL.put(cause, Deadline.after(INTERVAL));
        if (QUIET_UNTIL.size() > MAX_CAUSES) {
            QUIET_UNTIL.remove(QUIET_UNTIL.keySet().iterator().next());
        }
        return true;
    }
}
