package lockfence;

import java.time.Duration;
import java.util.List;
import java.util.Locale;
import java.util.Optional;

/**
 * A finished wait for a lock, or a finished hold, as reported to the observer of a {@link Lockfence}.
 *
 * <p>The observer runs on the thread that acquires or releases the lock, before that call returns. A slow observer
 * therefore delays only its caller, and never a renewal. If it throws, the call's result is unchanged, and the first
 * such exception is logged. Re-entering a {@link FencedLock} reports nothing.
 */
public final class LockEvent {
    /** What has ended. */
    public enum Phase {
        /** A call that acquires or resumes a lock. */
        WAIT,
        /** The time until the application closed, unlocked or detached the lock, or gave up a lost {@link FencedLock}. */
        HOLD;

        /** Returns the name in lower case, which is the same in all lockfence libraries. */
        public String label() {
            return name().toLowerCase(Locale.ROOT);
        }
    }

    /** How the phase has ended. */
    public enum Outcome {
        /** The lock was acquired or resumed. */
        GRANTED,
        /** The lock was busy, or stayed busy until the wait timed out. */
        HELD,
        /** The wait ended with an error or an outage, or the server did not confirm the release. */
        FAILED,
        /** An interrupt ended the wait. */
        CANCELLED,
        /** The lock was released. */
        RELEASED,
        /** The lock was lost before the application gave it up. */
        LOST,
        /** The lock was handed over with {@link HeldLock#detach}. */
        DETACHED;

        /** Returns the name in lower case, which is the same in all lockfence libraries. */
        public String label() {
            return name().toLowerCase(Locale.ROOT);
        }
    }

    private final Phase phase;
    private final List<String> names;
    private final Duration duration;
    private final Outcome outcome;
    private final Throwable error;

    LockEvent(Phase phase, List<String> names, Duration duration, Outcome outcome, Throwable error) {
        this.phase = phase;
        this.names = List.copyOf(names);
        this.duration = duration;
        this.outcome = outcome;
        this.error = error;
    }

    /** Returns whether a wait or a hold has ended. */
    public Phase phase() {
        return phase;
    }

    /** Returns the lock's name, or a group's names in sorted order. The list is unmodifiable. */
    public List<String> names() {
        return names;
    }

    /**
     * Returns how long the phase lasted. A wait includes the time behind other threads of this process. A hold includes
     * neither the release itself nor the rest of {@code holdAtLeast}.
     */
    public Duration duration() {
        return duration;
    }

    /** Returns how the phase has ended. */
    public Outcome outcome() {
        return outcome;
    }

    /** Returns the cause of the outcomes {@code FAILED}, {@code CANCELLED} and {@code LOST}, and is otherwise empty. */
    public Optional<Throwable> error() {
        return Optional.ofNullable(error);
    }

    @Override
    public String toString() {
        String summary = phase.label() + " " + names + " " + outcome.label() + " after " + duration.toMillis() + " ms";
        return error == null ? summary : summary + ": " + error;
    }
}
