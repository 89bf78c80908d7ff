package lockfence;

import java.lang.System.Logger.Level;
import java.lang.reflect.Method;
import java.util.ArrayDeque;
import java.util.Deque;
import java.util.Optional;
import net.javacrumbs.shedlock.core.LockAssert;

/** Tells the lock of a thread's ShedLock job from the locks that the job takes itself. */
final class RunningJobs {
    private static final ThreadLocal<Deque<Taken>> TAKEN = ThreadLocal.withInitial(ArrayDeque::new);
    /** ShedLock knows which jobs run on a thread, but has no public method for it. */
    private static final Optional<Method> IS_RUNNING = findIsRunning();

    private record Taken(String job, HeldLock held, boolean isInsideOfAJob) {}

    private RunningJobs() {}

    static void add(String job, HeldLock held) {
        if (!isRunning(job)) { // else the job has taken its own name from another provider
            Deque<Taken> taken = taken();
            taken.push(new Taken(job, held, taken.stream().anyMatch(outer -> isRunning(outer.job))));
        }
    }

    static Optional<HeldLock> current() {
        return Optional.ofNullable(taken().peek()).map(Taken::held);
    }

    /** A lock that was taken inside of a job counts only if ShedLock has started a nested job with it. */
    private static Deque<Taken> taken() {
        Deque<Taken> taken = TAKEN.get();
        taken.removeIf(lock -> lock.held.isReleased() || (lock.isInsideOfAJob && !isRunning(lock.job)));
        return taken;
    }

    private static boolean isRunning(String job) {
        try {
            return IS_RUNNING.isPresent() && (Boolean) IS_RUNNING.get().invoke(null, job);
        } catch (ReflectiveOperationException impossible) {
            throw new LinkageError("the method has been made accessible", impossible);
        }
    }

    private static Optional<Method> findIsRunning() {
        try {
            Method method = LockAssert.class.getDeclaredMethod("alreadyLockedBy", String.class);
            method.setAccessible(true);
            return Optional.of(method);
        } catch (NoSuchMethodException | RuntimeException hidden) {
            Log.add(
                    Level.WARNING,
                    "cannot ask ShedLock which job runs, so currentLock() is a thread's latest lock",
                    hidden);
            Log.flush();
            return Optional.empty();
        }
    }
}
