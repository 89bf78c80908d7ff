package lockfence;

import java.util.Objects;
import org.springframework.integration.support.locks.LockRegistry;

/** Spring Integration's {@code LockRegistry}. It remembers no lock that is not in use, so there is nothing to expire. */
public final class LockfenceLockRegistry implements LockRegistry<FencedLock> {
    private final Lockfence locks;
    private final String registryKey;
    private final LockOptions options;

    /** A lock's name is {@code registryKey}, a colon and its key. */
    public LockfenceLockRegistry(Lockfence locks, String registryKey) {
        this(locks, registryKey, LockOptions.defaults());
    }

    public LockfenceLockRegistry(Lockfence locks, String registryKey, LockOptions options) {
        this.locks = Objects.requireNonNull(locks, "locks");
        this.registryKey = Names.checked(registryKey);
        this.options = Objects.requireNonNull(options, "options");
    }

    /** The key must be a string: the text of another object may differ between processes. */
    @Override
    public FencedLock obtain(Object lockKey) {
        if (!(lockKey instanceof String key)) {
            throw new IllegalArgumentException("a lock's key must be a String, not " + lockKey);
        }
        return locks.getLock(registryKey + ":" + key, options);
    }
}
