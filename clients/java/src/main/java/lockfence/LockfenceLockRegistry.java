package lockfence;

import java.util.Objects;
import org.springframework.integration.support.locks.LockRegistry;

/**
 * A Spring Integration {@code LockRegistry} that returns {@link FencedLock} instances. It does not cache unused locks,
 * so you never need to expire them.
 */
public final class LockfenceLockRegistry implements LockRegistry<FencedLock> {
    private final Lockfence locks;
    private final String registryKey;
    private final LockOptions options;

    /** Creates a registry whose locks are named {@code registryKey:lockKey}, with a TTL of 30 seconds. */
    public LockfenceLockRegistry(Lockfence locks, String registryKey) {
        this(locks, registryKey, LockOptions.defaults());
    }

    /**
     * Creates a registry whose locks are named {@code registryKey:lockKey}.
     *
     * @param options the options for all locks, which must be exclusive. {@code maxWait} is ignored
     */
    public LockfenceLockRegistry(Lockfence locks, String registryKey, LockOptions options) {
        this.locks = Objects.requireNonNull(locks, "locks");
        this.registryKey = Names.checked(registryKey);
        this.options = Objects.requireNonNull(options, "options");
    }

    /**
     * Returns the reentrant lock for a key, without acquiring it.
     *
     * @throws IllegalArgumentException if the key is not a {@code String}. Another object's {@code toString()} could
     *     differ between processes
     */
    @Override
    public FencedLock obtain(Object lockKey) {
        if (!(lockKey instanceof String key)) {
            throw new IllegalArgumentException("a lock's key must be a String, not " + lockKey);
        }
        return locks.getLock(registryKey + ":" + key, options);
    }
}
