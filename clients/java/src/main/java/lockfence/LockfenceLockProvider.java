package lockfence;

import java.time.Duration;
import java.util.List;
import java.util.Objects;
import java.util.Optional;
import net.javacrumbs.shedlock.core.ExtensibleLockProvider;
import net.javacrumbs.shedlock.core.LockConfiguration;
import net.javacrumbs.shedlock.core.SimpleLock;

/**
 * A ShedLock {@code LockProvider} that uses lockfence locks. A lock's name is the job's name, or {@code prefix:name} if
 * you give a prefix.
 *
 * <p>A job that is due while the server has paused locking, as after a replica's failure, waits for up to a minute. It
 * then runs on one host.
 */
public final class LockfenceLockProvider implements ExtensibleLockProvider {
    private static final LockOptions FIXED =
            LockOptions.defaults().renewedWhile(() -> false, "its job has run for longer than lockAtMostFor");
    /** Longer than a pause, which usually ends after 15 s. */
    private static final Duration MAX_WAIT_IN_A_PAUSE = Duration.ofMinutes(1);

    private final Lockfence locks;
    private final String prefix;
    private final LockOptions options;

    /**
     * Creates a provider whose locks expire after {@code lockAtMostFor}, even if the job is still running. ShedLock's
     * own providers behave the same way.
     *
     * @see #renewing(Lockfence)
     */
    public LockfenceLockProvider(Lockfence locks) {
        this(locks, "", FIXED);
    }

    /**
     * Creates a provider whose locks are named {@code prefix:name}, and expire after {@code lockAtMostFor}. Use a
     * prefix to separate applications or environments that share a server.
     */
    public LockfenceLockProvider(Lockfence locks, String prefix) {
        this(locks, Names.checked(prefix) + ":", FIXED);
    }

    private LockfenceLockProvider(Lockfence locks, String prefix, LockOptions options) {
        this.locks = Objects.requireNonNull(locks, "locks");
        this.prefix = prefix;
        this.options = options;
    }

    /**
     * Creates a provider that renews each lock while its job runs. {@code lockAtMostFor} is then the TTL, so it can be
     * shorter than the job.
     */
    public static LockfenceLockProvider renewing(Lockfence locks) {
        return new LockfenceLockProvider(locks, "", LockOptions.defaults());
    }

    /** Creates a provider like {@link #renewing(Lockfence)}, whose locks are named {@code prefix:name}. */
    public static LockfenceLockProvider renewing(Lockfence locks, String prefix) {
        return new LockfenceLockProvider(locks, Names.checked(prefix) + ":", LockOptions.defaults());
    }

    /**
     * Returns the lock of the job that is running on this thread, even if the job has since acquired other locks. Use
     * it for the fencing token and fenced commands.
     *
     * <p>Outside a job, this returns the lock that the thread most recently acquired through a provider and has not
     * released.
     *
     * @throws IllegalStateException if there is no such lock
     */
    public static HeldLock currentLock() {
        return RunningJobs.current()
                .orElseThrow(() ->
                        new IllegalStateException("this thread runs no job that a LockfenceLockProvider has locked"));
    }

    /**
     * Acquires a job's lock, and returns empty if another client holds it. If the server has paused locking, this waits
     * for up to a minute, and returns empty if another client gets the lock first.
     *
     * @throws UnavailableException if the server is unavailable, or the pause outlasts the wait. An interrupt also ends
     *     the wait, and the thread's interrupt status is preserved
     */
    @Override
    public Optional<SimpleLock> lock(LockConfiguration configuration) {
        String name = Names.checked(prefix + configuration.getName());
        LockOptions times = optionsOf(configuration.getLockAtMostFor(), configuration.getLockAtLeastFor());
        Optional<HeldLock> held =
                locks.observeWait(List.of(name), new JobAttempt(locks, name, times, MAX_WAIT_IN_A_PAUSE));
        held.ifPresent(lock -> RunningJobs.add(configuration.getName(), lock));
        return held.map(lock -> new JobLock(configuration.getName(), lock));
    }

    private LockOptions optionsOf(Duration lockAtMostFor, Duration lockAtLeastFor) {
        return options.ttl(lockAtMostFor).holdAtLeast(lockAtLeastFor);
    }

    /** Unlike {@code AbstractSimpleLock}, it can be unlocked after a failed extension, which ShedLock's executor does. */
    private final class JobLock implements SimpleLock {
        private final String job;
        private final HeldLock held;
        private volatile boolean isSpent;

        JobLock(String job, HeldLock held) {
            this.job = job;
            this.held = held;
        }

        @Override
        public void unlock() {
            checkNotSpent();
            isSpent = true;
            try {
                held.close();
            } catch (LockfenceException logged) {
                // Thrown from ShedLock's finally block, it would hide the job's own error. If the server has refused
                // lockAtLeastFor, the lease still lasts for lockAtMostFor, which ShedLock requires to be no shorter.
            }
        }

        @Override
        public Optional<SimpleLock> extend(Duration lockAtMostFor, Duration lockAtLeastFor) {
            checkNotSpent();
            if (!held.extend(optionsOf(lockAtMostFor, lockAtLeastFor))) {
                return Optional.empty();
            }
            isSpent = true;
            return Optional.of(new JobLock(job, held));
        }

        private void checkNotSpent() {
            if (isSpent) {
                throw new IllegalStateException("the lock of job " + Names.quoted(job)
                        + " has been unlocked or extended: after extend, use the lock that it returned");
            }
        }
    }
}
