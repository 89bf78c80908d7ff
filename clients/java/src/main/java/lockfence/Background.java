package lockfence;

import java.time.Duration;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionException;
import java.util.concurrent.Executor;
import java.util.concurrent.Future;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.ScheduledThreadPoolExecutor;
import java.util.concurrent.SynchronousQueue;
import java.util.concurrent.ThreadFactory;
import java.util.concurrent.ThreadPoolExecutor;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;

/** Threads for work that may block. A task never waits for another, so a server that hangs delays only its own. */
final class Background {
    /** Idle threads end after three seconds, so there is nothing to shut down. */
    static final Executor THREADS = new ThreadPoolExecutor(
            0, Integer.MAX_VALUE, 3, TimeUnit.SECONDS, new SynchronousQueue<>(), daemons("lockfence-worker"));

    /** The timer behind {@code CompletableFuture.orTimeout} and {@code delayedExecutor} has a thread that never ends. */
    private static final ScheduledThreadPoolExecutor TIMER = newTimer();

    private Background() {}

    private static ScheduledThreadPoolExecutor newTimer() {
        var timer = new ScheduledThreadPoolExecutor(1, daemons("lockfence-timeouts"));
        timer.setKeepAliveTime(1, TimeUnit.SECONDS);
        timer.allowCoreThreadTimeOut(true);
        timer.setRemoveOnCancelPolicy(true);
        return timer;
    }

    /** Runs the task on one of {@link #THREADS}. */
    static Future<?> after(Duration delay, Runnable task) {
        return TIMER.schedule(() -> THREADS.execute(task), delay.toNanos(), TimeUnit.NANOSECONDS);
    }

    /** Runs the task unless the future is done in time. The task must not block. */
    static void ifLate(CompletableFuture<?> future, Duration timeout, Runnable task) {
        if (!future.isDone()) {
            Future<?> alarm = TIMER.schedule(task, timeout.toNanos(), TimeUnit.NANOSECONDS);
            var unused = future.whenComplete((result, failure) -> alarm.cancel(false));
        }
    }

    /** Fails the future unless it is done in time, and returns it. */
    static <T> CompletableFuture<T> orTimeout(CompletableFuture<T> future, Duration timeout) {
        ifLate(future, timeout, () -> future.completeExceptionally(new TimeoutException()));
        return future;
    }

    /** For tasks whose number grows with that of the locks. */
    static Executor oneThread(String name) {
        return new ThreadPoolExecutor(0, 1, 3, TimeUnit.SECONDS, new LinkedBlockingQueue<>(), daemons(name));
    }

    static ThreadFactory daemons(String name) {
        return task -> {
            Thread thread = new Thread(task, name);
            thread.setDaemon(true);
            return thread;
        };
    }

    /** The error with which a future was completed, without the wrapper that its later stages add. */
    static Throwable unwrap(Throwable error) {
        return error instanceof CompletionException ? error.getCause() : error;
    }

    /** The error of a future that is done, or null. */
    static Throwable failureOf(CompletableFuture<?> done) {
        return done.handle((result, error) -> unwrap(error)).join();
    }

    /** Waits without regard to interrupts, and throws the future's own error. */
    static <T> T join(CompletableFuture<T> future) {
        try {
            return future.join();
        } catch (CompletionException wrapper) {
            if (wrapper.getCause() instanceof RuntimeException error) {
                error.fillInStackTrace(); // the caller's stack says more than that of a driver's thread
                throw error;
            }
            throw wrapper;
        }
    }
}
