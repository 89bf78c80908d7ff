package lockfence;

import java.time.Duration;
import java.util.List;
import java.util.Optional;
import java.util.function.Consumer;

/**
 * Reads and writes data on another Redis server, under the fencing tokens of a {@link HeldLock}. Create one with
 * {@link HeldLock#fence(Lockfence)}. Any thread may use it until the lock is closed or detached. A write is never sent
 * twice.
 */
public final class Fence {
    private final DataServer server;
    private final List<Claim> fences;
    /** The module's commands take one token, and no fence that the script has made. */
    private final boolean needsScript;

    private final Runnable checkNotReleased;

    private Fence(DataServer server, List<Claim> fences, boolean needsScript, Runnable checkNotReleased) {
        this.server = server;
        this.fences = fences;
        this.needsScript = needsScript;
        this.checkNotReleased = checkNotReleased;
    }

    /** One by one, because a proxy may keep each fence on another shard. */
    static Fence advance(DataServer server, List<Claim> locks, Optional<Duration> expiry, Runnable checkNotReleased) {
        List<Claim> fences = locks.stream()
                .map(lock -> new Claim("fence:" + lock.key(), lock.token()))
                .toList();
        boolean areInModule = true;
        for (Claim fence : fences) {
            areInModule &= server.advance(fence, expiry);
        }
        return new Fence(server, fences, fences.size() > 1 || !areInModule, checkNotReleased);
    }

    /**
     * Sets a key, provided that the fencing token is still valid.
     *
     * @param value a string, byte array or number
     * @param options options for {@code SET}, such as {@code "NX"}
     * @return false if {@code SET} replied with null, for example because {@code NX} prevented the write
     * @throws FencedException if the fence has seen a newer token or has expired. Nothing was changed
     * @throws UnavailableException if the server is unavailable. Check {@link UnavailableException#mayHaveRun} before
     *     you retry
     */
    public boolean write(String key, Object value, Object... options) {
        if (needsScript) {
            return transaction(tx -> tx.write(key, value, options)).get(0) != null;
        }
        return server.write(withToken("FENCE.WRITE").with(key, value).with(options)) != null;
    }

    /**
     * Sets a key like {@link #write(String, Object, Object...)}, and makes it expire.
     *
     * @param expiry the key's TTL, at least 1 ms
     */
    public boolean write(String key, Object value, Duration expiry, Object... options) {
        return write(key, value, Transaction.withExpiry(expiry, options));
    }

    /**
     * Runs a data command under the fencing token, as in {@code call("HSET", key, field, value)}. Also use this for any
     * read that a later write depends on.
     *
     * @param arguments strings, byte arrays or numbers
     * @return the reply: null, a {@code Long}, a {@code List}, a {@code String}, or a {@code byte[]} for a string that
     *     is not valid UTF-8. With RESP3, it can also be a {@code Double} or {@code Boolean}
     * @throws FencedException if the fence has seen a newer token or has expired. Nothing was changed
     * @throws UnavailableException if the server is unavailable. Check {@link UnavailableException#mayHaveRun} before
     *     you retry
     */
    public Object call(String command, Object... arguments) {
        if (needsScript) {
            return run(Script.call("fence", fences, command, arguments)).get(0);
        }
        return server.write(withToken("FENCE.CALL").with(command).with(arguments));
    }

    /**
     * Runs several commands in one step, provided that each lock's fencing token is still valid.
     *
     * @param commands a function that queues the commands. Nothing is sent if it throws
     * @return the commands' replies, in order and with the types of RESP2
     * @throws FencedException if the fence has seen a newer token or has expired. Nothing was changed
     * @throws PartlyAppliedException if a command failed after earlier ones had run. Those are not rolled back
     * @throws UnavailableException if the server is unavailable. Check {@link UnavailableException#mayHaveRun} before
     *     you retry
     */
    public List<Object> transaction(Consumer<Transaction> commands) {
        return run(Script.of("fence", fences, Transaction.collect(commands)));
    }

    /**
     * Asks the server that stores your data whether it still accepts the fencing token. This can succeed after the lock
     * is lost, because that server only knows the tokens that it has seen.
     *
     * @throws FencedException if the fence has seen a newer token or has expired
     * @throws UnavailableException if the server does not answer, or is temporarily refusing requests
     */
    public void check() {
        if (needsScript) {
            transaction(tx -> {});
        } else {
            server.call(withToken("FENCE.CHECK"));
        }
    }

    private List<Object> run(Script script) {
        checkNotReleased.run();
        return server.run(script);
    }

    private Request withToken(String command) {
        checkNotReleased.run();
        return Request.of(command, fences.get(0).key(), fences.get(0).token());
    }
}
