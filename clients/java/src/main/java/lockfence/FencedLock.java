package lockfence;

import java.time.Duration;
import java.util.Optional;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.locks.Condition;
import java.util.concurrent.locks.Lock;

/**
 * A reentrant lock that belongs to a thread, and gives its fencing token. All objects that one {@link Lockfence} returns
 * for a name are the same lock. Taking it again after it was lost throws {@link LockLostException}.
 */
public final class FencedLock implements Lock {
    private final Lockfence locks;
    private final LocalLocks localLocks;
    private final String name;
    private final LockOptions options;

    FencedLock(Lockfence locks, LocalLocks localLocks, String name, LockOptions options) {
        if (!options.isExclusive()) {
            throw new IllegalArgumentException(
                    "a reentrant lock is exclusive: use acquire for shared locks and semaphores");
        }
        this.locks = locks;
        this.localLocks = localLocks;
        this.name = name;
        this.options = options;
    }

    @Override
    public void lock() {
        boolean interrupted = false;
        try {
            while (true) {
                try {
                    lockInterruptibly();
                    return;
                } catch (InterruptedException later) {
                    interrupted = true;
                }
            }
        } finally {
            if (interrupted) {
                Thread.currentThread().interrupt();
            }
        }
    }

    @Override
    public void lockInterruptibly() throws InterruptedException {
        if (!tryLock(Long.MAX_VALUE, TimeUnit.NANOSECONDS)) {
            throw new LockHeldException("another client holds the lock " + Names.quoted(name));
        }
    }

    @Override
    public boolean tryLock() {
        return enter(entry -> entry.mutex.tryLock(), () -> locks.tryAcquire(name, options));
    }

    @Override
    public boolean tryLock(long time, TimeUnit unit) throws InterruptedException {
        Deadline deadline = Deadline.after(Duration.ofNanos(Math.max(0, unit.toNanos(time))));
        return enter(
                entry -> entry.mutex.tryLock(deadline.nanosLeft(), TimeUnit.NANOSECONDS),
                () -> locks.await(name, options.maxWait(Duration.ofNanos(deadline.nanosLeft()))));
    }

    /**
     * The last unlock gives the lock back.
     *
     * @throws LockLostException if the lock was lost before that. It is unlocked all the same
     */
    @Override
    public void unlock() {
        LocalLocks.Entry entry = owned();
        try {
            if (entry.mutex.getHoldCount() == 1) {
                entry.held.close();
            }
        } finally {
            entry.mutex.unlock();
            localLocks.endUse(name);
        }
    }

    /** The fencing token of the current thread's grant. */
    public long token() {
        return held().token();
    }

    /** The current thread's grant, for fenced writes and the signal of loss. Call {@link #unlock}, not its close. */
    public HeldLock held() {
        return owned().held;
    }

    /** Whether the current thread has locked this, and so must unlock it. {@code held().isHeld()} tells if it is lost. */
    public boolean isHeldByCurrentThread() {
        return localLocks.ownedByThisThread(name) != null;
    }

    @Override
    public Condition newCondition() {
        throw new UnsupportedOperationException("a distributed lock has no conditions");
    }

    private LocalLocks.Entry owned() {
        LocalLocks.Entry entry = localLocks.ownedByThisThread(name);
        if (entry == null) {
            throw new IllegalMonitorStateException("this thread does not hold the lock " + Names.quoted(name));
        }
        return entry;
    }

    private interface LocalStep<E extends Exception> {
        boolean take(LocalLocks.Entry entry) throws E;
    }

    private interface ServerStep<E extends Exception> {
        Optional<HeldLock> take() throws E;
    }

    private <E extends Exception> boolean enter(LocalStep<E> local, ServerStep<E> server) throws E {
        LocalLocks.Entry entry = localLocks.use(name);
        boolean hasMutex = false;
        boolean entered = false;
        try {
            hasMutex = local.take(entry);
            if (!hasMutex) {
                return false;
            }
            if (entry.mutex.getHoldCount() > 1) {
                entry.held.ensureHeld();
            } else {
                entry.held = server.take().orElse(null);
            }
            entered = entry.held != null;
            return entered;
        } finally {
            if (!entered) {
                if (hasMutex) {
                    entry.mutex.unlock();
                }
                localLocks.endUse(name);
            }
        }
    }
}
