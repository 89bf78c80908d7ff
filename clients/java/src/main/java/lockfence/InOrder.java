package lockfence;

import java.util.Queue;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentLinkedQueue;
import java.util.concurrent.Executor;
import java.util.concurrent.atomic.AtomicInteger;

/** Runs tasks one after another on a shared worker, which it occupies only while there are tasks. */
final class InOrder implements Executor {
    private final Queue<Runnable> tasks = new ConcurrentLinkedQueue<>();
    private final AtomicInteger unfinished = new AtomicInteger();

    @Override
    public void execute(Runnable task) {
        tasks.add(task);
        if (unfinished.getAndIncrement() == 0) {
            Background.THREADS.execute(this::runAll);
        }
    }

    private void runAll() {
        do {
            // The future catches whatever is thrown, so that the later tasks still run.
            var unused = CompletableFuture.runAsync(tasks.remove(), Runnable::run);
        } while (unfinished.decrementAndGet() > 0);
    }
}
