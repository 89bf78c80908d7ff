package lockfence;

import java.time.Duration;
import java.util.ArrayDeque;
import java.util.Deque;
import java.util.Objects;
import java.util.Optional;
import net.javacrumbs.shedlock.core.ExtensibleLockProvider;
import net.javacrumbs.shedlock.core.LockConfiguration;
import net.javacrumbs.shedlock.core.SimpleLock;

/** ShedLock's {@code LockProvider}. A job's name is its lock's name. */
public final class LockfenceLockProvider implements ExtensibleLockProvider {
    private static final ThreadLocal<Deque<HeldLock>> TAKEN = ThreadLocal.withInitial(ArrayDeque::new);

    private final Lockfence locks;
    private final LockOptions options;

    /** As with ShedLock's own providers, a lock ends after {@code lockAtMostFor}, even if its job still runs. */
    public LockfenceLockProvider(Lockfence locks) {
        this(locks, LockOptions.defaults().renews(false));
    }

    private LockfenceLockProvider(Lockfence locks, LockOptions options) {
        this.locks = Objects.requireNonNull(locks, "locks");
        this.options = options;
    }

    /** A provider that renews a lock while its job runs. {@code lockAtMostFor} is then the TTL, and can be short. */
    public static LockfenceLockProvider renewing(Lockfence locks) {
        return new LockfenceLockProvider(locks, LockOptions.defaults());
    }

    /** The lock of the job that runs on this thread, for its token and for fenced writes. */
    public static HeldLock currentLock() {
        HeldLock innermost = takenByThisThread().peek();
        if (innermost == null) {
            throw new IllegalStateException("this thread runs no job that a LockfenceLockProvider has locked");
        }
        return innermost;
    }

    @Override
    public Optional<SimpleLock> lock(LockConfiguration configuration) {
        Optional<HeldLock> held = locks.tryAcquire(
                configuration.getName(),
                optionsOf(configuration.getLockAtMostFor(), configuration.getLockAtLeastFor()));
        held.ifPresent(takenByThisThread()::push);
        return held.map(JobLock::new);
    }

    /** Another thread may have unlocked some of them. */
    private static Deque<HeldLock> takenByThisThread() {
        Deque<HeldLock> taken = TAKEN.get();
        taken.removeIf(HeldLock::isReleased);
        return taken;
    }

    private LockOptions optionsOf(Duration lockAtMostFor, Duration lockAtLeastFor) {
        return options.ttl(lockAtMostFor).holdAtLeast(lockAtLeastFor);
    }

    private final class JobLock implements SimpleLock {
        private final HeldLock held;

        JobLock(HeldLock held) {
            this.held = held;
        }

        @Override
        public void unlock() {
            try {
                held.close();
            } catch (LockLostException lost) {
                // The loss is in the log. Thrown from ShedLock's finally block, it would hide the job's own error.
            }
        }

        @Override
        public Optional<SimpleLock> extend(Duration lockAtMostFor, Duration lockAtLeastFor) {
            return held.extend(optionsOf(lockAtMostFor, lockAtLeastFor)) ? Optional.of(this) : Optional.empty();
        }
    }
}
