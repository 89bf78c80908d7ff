package lockfence;

import java.time.Duration;
import java.util.concurrent.CompletableFuture;
import org.springframework.context.Lifecycle;
import org.springframework.data.redis.connection.RedisConnectionFactory;

/**
 * At shutdown, Spring stops the connection factory while beans and awaited jobs may still hold locks. Their next request
 * starts it again, until Spring destroys it.
 */
final class SpringRestart {
    private static final Duration STOP_PATIENCE = Duration.ofSeconds(1);
    /** The stop of Lettuce includes a quiet period, which the application chooses. */
    private static final Duration RESTART_PATIENCE = Duration.ofSeconds(10);

    private static final Duration POLL = Duration.ofMillis(10);

    private final Lifecycle factory;
    /** Completes when an announced stop has begun, or is overdue. */
    private volatile CompletableFuture<Void> stop = CompletableFuture.completedFuture(null);

    private volatile Deadline restartBy = Deadline.now();

    SpringRestart(RedisConnectionFactory factory) {
        if (!(factory instanceof Lifecycle lifecycle)) {
            throw new IllegalStateException("lockfence needs Spring Data Redis 3.2 (Spring Boot 3.2) or later");
        }
        this.factory = lifecycle;
    }

    /** From the start of {@code preparation} until the stop, nothing connects through the factory. */
    void expectStop(Runnable preparation) {
        CompletableFuture<Void> prepared = new CompletableFuture<>();
        restartBy = Deadline.after(RESTART_PATIENCE);
        stop = prepared.thenRunAsync(this::awaitStop, Background.THREADS);
        try {
            preparation.run();
        } finally {
            prepared.complete(null);
        }
    }

    /** After an announced stop, waits for the restart. That time then does not count against the driver's timeouts. */
    void await() {
        if (!(stop.isDone() && factory.isRunning()) && !restartBy.hasPassed()) {
            restartBy.awaitUninterruptibly(CompletableFuture.runAsync(this::ensureRunning, Background.THREADS));
        }
    }

    /** A factory ignores {@code start} while it is stopping, and once it is destroyed. */
    void ensureRunning() {
        stop.join();
        Deadline deadline = Deadline.after(STOP_PATIENCE);
        while (!factory.isRunning() && !(deadline.hasPassed() && restartBy.hasPassed())) {
            factory.start();
            if (!factory.isRunning()) {
                Deadline.after(POLL).sleepUninterruptibly();
            }
        }
    }

    void stopWaiting() {
        restartBy = Deadline.now();
    }

    private void awaitStop() {
        Deadline overdue = Deadline.after(STOP_PATIENCE);
        while (factory.isRunning() && !overdue.hasPassed()) {
            Deadline.after(POLL).sleepUninterruptibly();
        }
    }
}
