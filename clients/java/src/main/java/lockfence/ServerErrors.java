package lockfence;

import java.util.Set;
import java.util.regex.Matcher;
import java.util.regex.Pattern;

/** Turns the server's error replies into exceptions. */
final class ServerErrors {
    private static final Set<String> TEMPORARY = Set.of(
            "ASK",
            "BUSY",
            "CLUSTERDOWN",
            "INCOMPLETE",
            "LOADING",
            "LOCKLOST",
            "MASTERDOWN",
            "MISCONF",
            "MOVED",
            "NOREPLICAS",
            "OOM",
            "QUARANTINE",
            "QUEUEFULL",
            "READONLY",
            "TRYAGAIN",
            "UNBLOCKED");
    private static final String NEEDS_CLUSTER_CLIENT = " (this is a cluster: use your driver's client for clusters)";
    private static final String MAY_BE_SENTINEL =
            " (if it is a sentinel, name the sentinels and their primary: use your driver's client for Sentinel)";
    private static final String LOAD_THE_MODULE =
            "the server has not loaded the lockfence module: add loadmodule /path/to/liblockfence.so to its configuration"
                    + "; the module needs Redis 7 or later, or Valkey"
                    + MAY_BE_SENTINEL;
    private static final Pattern UNKNOWN_TO_PROXY =
            Pattern.compile("(ERR )?(unknown|unsupported) command", Pattern.CASE_INSENSITIVE);
    private static final Pattern PARTIAL = Pattern.compile("PARTIAL (\\d{1,9}) (.*)", Pattern.DOTALL);
    private static final Pattern NO_MODULE =
            Pattern.compile("ERR unknown command .(LOCK|FENCE)\\.", Pattern.CASE_INSENSITIVE);
    private static final Pattern NO_DEFER =
            Pattern.compile("ERR (unexpected argument \"DEFER\"|token must be a decimal)");
    private static final Pattern INVALID_ARGUMENT = Pattern.compile("ERR \\S+ must be ");

    private ServerErrors() {}

    static LockfenceException toException(String error) {
        String code = error.split(" ", 2)[0];
        if (code.equals("FENCED")) {
            return new FencedException(error);
        }
        if (TEMPORARY.contains(code) || error.startsWith("ERR max number of clients")) {
            return UnavailableException.refused(code.equals("MOVED") ? error + NEEDS_CLUSTER_CLIENT : error);
        }
        Matcher partial = PARTIAL.matcher(error);
        if (partial.matches()) {
            return new PartlyAppliedException(Integer.parseInt(partial.group(1)), partial.group(2));
        }
        if (NO_MODULE.matcher(error).lookingAt()) {
            return new LockfenceException(LOAD_THE_MODULE);
        }
        if (error.startsWith("ERR unexpected argument \"KEEP\"")) {
            return new LockfenceException("the server's lockfence module is too old: this library needs one with KEEP");
        }
        return new LockfenceException(error);
    }

    /** Whether a server or a proxy does not know a command of the module. */
    static boolean isUnknownCommand(LockfenceException error) {
        return error.getMessage().equals(LOAD_THE_MODULE)
                || UNKNOWN_TO_PROXY.matcher(error.getMessage()).lookingAt();
    }

    static boolean isInvalidArgument(LockfenceException error) {
        return INVALID_ARGUMENT.matcher(String.valueOf(error.getMessage())).lookingAt();
    }

    static boolean isSlotMoving(Throwable error) {
        return hasCode(error, "TRYAGAIN") || hasCode(error, "MOVED") || hasCode(error, "ASK");
    }

    /** Whether a confirmation has failed because its key does not lead to the receipt's primary. */
    static boolean leadsElsewhere(Throwable error) {
        return isSlotMoving(error) || hasCode(error, "NOREPLICAS this receipt is from another");
    }

    /** What a module before version 1.2 answers. */
    static boolean isRefusalOfDefer(Throwable error) {
        return error instanceof LockfenceException
                && NO_DEFER.matcher(error.getMessage()).lookingAt();
    }

    /** What a module before version 1.10 answers. */
    static boolean isRefusalOfWaited(LockfenceException error) {
        return String.valueOf(error.getMessage()).startsWith("ERR unexpected argument \"WAITED\"");
    }

    static boolean hasCode(Throwable error, String code) {
        return error instanceof LockfenceException
                && String.valueOf(error.getMessage()).startsWith(code + " ");
    }
}
