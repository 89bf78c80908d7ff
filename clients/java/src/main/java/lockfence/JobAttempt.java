package lockfence;

import java.time.Duration;
import java.util.Map;
import java.util.Optional;

/**
 * One attempt at the lock of a scheduled job, which waits if the server has paused locking. Hosts leave a pause one after
 * another, and a short job can be over in between. So only the first grant since the job was due counts.
 */
final class JobAttempt implements AcquireCall<RuntimeException> {
    private static final Duration RETRY_PAUSE = Duration.ofMillis(200);

    private final Lockfence locks;
    private final String name;
    private final AcquireCall<RuntimeException> oneAttempt;
    private final Deadline deadline;

    /** Both numbers are 0 for a lock that the server has never seen, or has forgotten. */
    private record History(boolean isHeld, long lastToken, long grants) {}

    JobAttempt(Lockfence locks, String name, LockOptions options, Duration maxWait) {
        this.locks = locks;
        this.name = name;
        this.oneAttempt = locks.oneAttempt(name, options);
        this.deadline = Deadline.after(maxWait);
    }

    /** Empty if another client holds the lock, or has held it during the wait. */
    @Override
    public Optional<HeldLock> run() {
        try {
            return oneAttempt.run();
        } catch (UnavailableException failure) {
            return waitIfPaused(failure);
        }
    }

    /** After any other failure, it is unknown whether another host has run the job meanwhile. */
    private Optional<HeldLock> waitIfPaused(UnavailableException failure) {
        if (!ServerErrors.isPause(failure)) {
            throw failure;
        }
        History whenDue = readHistory();
        // After an unconfirmed grant, the lease can be this host's own, with its release under way.
        return whenDue.isHeld && !failure.mayHaveRun() ? Optional.empty() : retry(whenDue, failure);
    }

    private Optional<HeldLock> retry(History whenDue, UnavailableException pause) {
        UnavailableException outage = pause;
        while (true) {
            sleepOrGiveUp(outage);
            History before;
            try {
                before = readHistory();
            } catch (UnavailableException failure) {
                outage = failure;
                continue;
            }
            if (before.lastToken > whenDue.lastToken) {
                return Optional.empty();
            }
            Optional<HeldLock> held;
            try {
                held = oneAttempt.run();
            } catch (UnavailableException failure) {
                if (failure.mayHaveRun()) {
                    return waitIfPaused(failure); // the other hosts take this grant for a run of the job
                }
                outage = failure;
                continue;
            }
            return held.filter(lock -> keepIfNextGrant(lock, before));
        }
    }

    private boolean keepIfNextGrant(HeldLock lock, History before) {
        boolean isNext = false;
        try {
            long grants = readHistory().grants;
            isNext = grants == before.grants + 1 || grants == 1;
            return isNext;
        } finally {
            if (!isNext) {
                lock.discard();
            }
        }
    }

    private History readHistory() {
        Map<Object, Object> fields = Replies.toMap(locks.rawInfo(name));
        return new History("held".equals(fields.get("state")), (Long) fields.getOrDefault("counter", 0L), (Long)
                fields.getOrDefault("grants", 0L));
    }

    private void sleepOrGiveUp(UnavailableException outage) {
        if (deadline.hasPassed()) {
            throw outage;
        }
        try {
            Thread.sleep(RETRY_PAUSE.toMillis());
        } catch (InterruptedException interrupt) {
            Thread.currentThread().interrupt();
            throw outage;
        }
    }
}
