package lockfence;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.time.Duration;
import java.util.List;
import java.util.function.BooleanSupplier;

/**
 * Options for acquiring and holding a lock. Start with {@link #defaults}.
 *
 * <p>Instances are immutable. Each method returns a modified copy, or throws {@link IllegalArgumentException} if its
 * argument is invalid.
 */
public final class LockOptions {
    private static final int MAX_LIMIT = 1_000_000;
    private static final LockOptions DEFAULTS = new LockOptions(
            Duration.ofSeconds(30),
            Deadline.FOREVER,
            Duration.ZERO,
            Deadline.FOREVER,
            List.of(),
            Names.DEFAULT_HOLDER,
            new Renewing(() -> true, ""));

    /** A lease is renewed while this is wanted. When it then ends, {@code otherwise} is the reason of the loss. */
    record Renewing(BooleanSupplier isWanted, String otherwise) {}

    final Duration ttl;
    final Duration maxWait;
    final Duration holdAtLeast;
    final Duration maxHold;
    /** The arguments of LOCK.ACQUIRE that allow several holders. */
    final List<Object> mode;

    final String holder;
    final Renewing renewing;

    private LockOptions(
            Duration ttl,
            Duration maxWait,
            Duration holdAtLeast,
            Duration maxHold,
            List<Object> mode,
            String holder,
            Renewing renewing) {
        this.ttl = ttl;
        this.maxWait = maxWait;
        this.holdAtLeast = holdAtLeast;
        this.maxHold = maxHold;
        this.mode = mode;
        this.holder = holder;
        this.renewing = renewing;
    }

    /** Returns the default options: an exclusive lock, a TTL of 30 seconds, and no limit on the wait. */
    public static LockOptions defaults() {
        return DEFAULTS;
    }

    /**
     * Sets how long the lock stays held if this process dies or freezes. The default is 30 seconds, and the minimum is
     * 1 ms. Your work can take longer, because the lock is renewed automatically.
     */
    public LockOptions ttl(Duration ttl) {
        check("ttl", ttl, Duration.ofMillis(1));
        return new LockOptions(
                Duration.ofMillis(ttl.toMillis()), maxWait, holdAtLeast, maxHold, mode, holder, renewing);
    }

    /**
     * Sets how long {@link Lockfence#acquire} and {@link Lockfence#acquireAll} wait. By default there is no limit, and
     * zero makes a single attempt.
     */
    public LockOptions maxWait(Duration maxWait) {
        if (maxWait == null || maxWait.isNegative()) {
            throw new IllegalArgumentException("maxWait must be zero or more, not " + maxWait);
        }
        return new LockOptions(ttl, maxWait, holdAtLeast, maxHold, mode, holder, renewing);
    }

    /**
     * Sets the minimum time that the lock stays held, counted from when it is acquired. If you release it sooner, other
     * clients still cannot acquire it until that time has passed. If the process dies before the release, the lock
     * still expires after its TTL. The default is zero.
     *
     * <p>For the rest of that time, the holder's name has the prefix {@code finished:}.
     */
    public LockOptions holdAtLeast(Duration holdAtLeast) {
        check("holdAtLeast", holdAtLeast, Duration.ZERO);
        return new LockOptions(ttl, maxWait, holdAtLeast, maxHold, mode, holder, renewing);
    }

    /**
     * Limits how long you can hold the lock, counted from when it is acquired. Use this for work that may hang. By
     * default there is no limit.
     *
     * <p>At the limit, the lock is reported as lost and released. If {@code holdAtLeast} is longer, other clients must
     * still wait until that time has passed.
     */
    public LockOptions maxHold(Duration maxHold) {
        check("maxHold", maxHold, Duration.ofMillis(1));
        return new LockOptions(ttl, maxWait, holdAtLeast, maxHold, mode, holder, renewing);
    }

    /**
     * Requests a shared (read) lock, which admits other shared holders but no exclusive holder. It cannot be combined
     * with {@link #limit}.
     */
    public LockOptions shared() {
        return withMode(List.of("SHARED"));
    }

    /**
     * Makes the lock a semaphore with up to this many holders, from 1 to 1,000,000. It cannot be combined with
     * {@link #shared}.
     */
    public LockOptions limit(int limit) {
        if (limit < 1 || limit > MAX_LIMIT) {
            throw new IllegalArgumentException("limit must be from 1 to " + MAX_LIMIT + ", not " + limit);
        }
        return withMode(List.of("LIMIT", limit));
    }

    /** Sets the holder name that {@link Lockfence#info} shows, from 1 to 479 bytes. The default is {@code host:pid}. */
    public LockOptions holder(String holder) {
        if (holder == null || holder.isEmpty() || holder.getBytes(UTF_8).length > Names.MAX_HOLDER_BYTES) {
            throw new IllegalArgumentException("holder must have 1 to " + Names.MAX_HOLDER_BYTES + " bytes");
        }
        return new LockOptions(ttl, maxWait, holdAtLeast, maxHold, mode, holder, renewing);
    }

    LockOptions renewedWhile(BooleanSupplier isWanted, String otherwise) {
        Renewing renewing = new Renewing(isWanted, otherwise);
        return new LockOptions(ttl, maxWait, holdAtLeast, maxHold, mode, holder, renewing);
    }

    boolean isShared() {
        return mode.contains("SHARED");
    }

    boolean isSemaphore() {
        return mode.contains("LIMIT");
    }

    boolean isExclusive() {
        return mode.isEmpty();
    }

    private LockOptions withMode(List<Object> newMode) {
        if (!isExclusive() && !mode.get(0).equals(newMode.get(0))) {
            throw new IllegalArgumentException("a lock cannot be shared and have a limit");
        }
        return new LockOptions(ttl, maxWait, holdAtLeast, maxHold, newMode, holder, renewing);
    }

    static void check(String option, Duration value, Duration least) {
        if (value == null || value.compareTo(least) < 0 || value.compareTo(Deadline.FOREVER) > 0) {
            throw new IllegalArgumentException(
                    option + " must be from " + least.toMillis() + " ms to 100 years, not " + value);
        }
    }
}
