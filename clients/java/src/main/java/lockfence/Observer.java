package lockfence;

import java.lang.System.Logger.Level;
import java.time.Duration;
import java.util.List;
import java.util.Objects;
import java.util.Optional;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.function.Consumer;
import lockfence.LockEvent.Outcome;
import lockfence.LockEvent.Phase;

/** Reports waits and holds to the application's callback, on the caller's thread. */
final class Observer {
    static final Observer NONE = new Observer(null);

    private final Consumer<? super LockEvent> callback;
    private final AtomicBoolean hasWarned = new AtomicBoolean();

    private Observer(Consumer<? super LockEvent> callback) {
        this.callback = callback;
    }

    static Observer of(Consumer<? super LockEvent> callback) {
        return new Observer(Objects.requireNonNull(callback, "observer"));
    }

    boolean isPresent() {
        return callback != null;
    }

    /** Runs the call, and reports how it has ended. */
    <E extends Exception> Optional<HeldLock> observeWait(List<String> names, AcquireCall<E> call) throws E {
        Deadline began = Deadline.now();
        Optional<HeldLock> held;
        try {
            held = call.run();
        } catch (IllegalArgumentException mistake) {
            throw mistake;
        } catch (Exception error) {
            if (error instanceof LockHeldException) {
                reportWait(names, began, Outcome.HELD, null);
            } else {
                Outcome outcome = error instanceof InterruptedException ? Outcome.CANCELLED : Outcome.FAILED;
                reportWait(names, began, outcome, error);
            }
            throw error;
        }
        reportWait(names, began, held.isPresent() ? Outcome.GRANTED : Outcome.HELD, null);
        return held;
    }

    /** The error is null if there is none. */
    void reportHold(List<Renewal> leases, Duration duration, Outcome outcome, Throwable error) {
        if (isPresent()) {
            List<String> names = leases.stream().map(lease -> lease.name).toList();
            report(new LockEvent(Phase.HOLD, names, duration, outcome, error));
        }
    }

    private void reportWait(List<String> names, Deadline began, Outcome outcome, Throwable error) {
        report(new LockEvent(Phase.WAIT, names, began.elapsed(), outcome, error));
    }

    /** Also catches an {@code Error}, which would otherwise leave a granted lock renewed with nobody to close it. */
    private void report(LockEvent event) {
        boolean interrupted = Thread.interrupted(); // a callback that blocks would consume the caller's interrupt
        try {
            callback.accept(event);
        } catch (Throwable failure) {
            interrupted |= failure instanceof InterruptedException; // Kotlin can throw it here
            if (hasWarned.compareAndSet(false, true)) {
                Log.add(Level.WARNING, "the observer failed, and its further failures are not logged", failure);
            }
        } finally {
            if (interrupted) {
                Thread.currentThread().interrupt();
            }
        }
    }
}
