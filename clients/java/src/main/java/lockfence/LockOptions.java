package lockfence;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.time.Duration;
import java.util.List;
import java.util.function.BooleanSupplier;

/** How to take and hold a lock. Options are immutable: each method returns a changed copy. */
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

    /** An exclusive lock with a TTL of 30 seconds, and a wait without limit. */
    public static LockOptions defaults() {
        return DEFAULTS;
    }

    /** How long the lock stays taken if this process dies or freezes. It is renewed while the process lives. */
    public LockOptions ttl(Duration ttl) {
        check("ttl", ttl, Duration.ofMillis(1));
        return new LockOptions(
                Duration.ofMillis(ttl.toMillis()), maxWait, holdAtLeast, maxHold, mode, holder, renewing);
    }

    /** How long {@link Lockfence#acquire} waits. Zero tries once. */
    public LockOptions maxWait(Duration maxWait) {
        if (maxWait == null || maxWait.isNegative()) {
            throw new IllegalArgumentException("maxWait must be zero or more, not " + maxWait);
        }
        return new LockOptions(ttl, maxWait, holdAtLeast, maxHold, mode, holder, renewing);
    }

    /** The lock stays taken for this long from its grant, even if you release it earlier. */
    public LockOptions holdAtLeast(Duration holdAtLeast) {
        check("holdAtLeast", holdAtLeast, Duration.ZERO);
        return new LockOptions(ttl, maxWait, holdAtLeast, maxHold, mode, holder, renewing);
    }

    /** This long after its grant, the lock is lost and released. It is for work that may hang. */
    public LockOptions maxHold(Duration maxHold) {
        check("maxHold", maxHold, Duration.ofMillis(1));
        return new LockOptions(ttl, maxWait, holdAtLeast, maxHold, mode, holder, renewing);
    }

    /** For readers: they hold the lock together, but not beside an exclusive holder. */
    public LockOptions shared() {
        return withMode(List.of("SHARED"));
    }

    /** A semaphore: up to this many holders. */
    public LockOptions limit(int limit) {
        if (limit < 1 || limit > MAX_LIMIT) {
            throw new IllegalArgumentException("limit must be from 1 to " + MAX_LIMIT + ", not " + limit);
        }
        return withMode(List.of("LIMIT", limit));
    }

    /** The name that others see; {@code host:pid} by default. */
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
