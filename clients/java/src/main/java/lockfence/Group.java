package lockfence;

import java.util.ArrayList;
import java.util.List;
import java.util.Optional;
import java.util.function.Consumer;
import java.util.function.Function;

/** Takes one or more locks, in order and under one deadline: all or none. */
final class Group {
    private Group() {}

    /** Empty if one of the locks is still held at the deadline. {@code onRefusal} is that of a {@link Waiter}. */
    static Optional<HeldLock> acquire(
            Session session, List<String> names, LockOptions options, Consumer<String> onRefusal)
            throws InterruptedException {
        Optional<HeldLock> held = Optional.empty();
        try {
            held = repeatUntilWhole(session, names, options, onRefusal);
            return held;
        } finally {
            if (held.isEmpty()) {
                Outages.awaitLog(); // only now, so that a stalled log delays no release
            }
        }
    }

    private static Optional<HeldLock> repeatUntilWhole(
            Session session, List<String> names, LockOptions options, Consumer<String> onRefusal)
            throws InterruptedException {
        Deadline deadline = session.after(options.maxWait);
        Function<String, Waiter> waiterFor = name -> {
            // A thread that is stuck in the log could not give back the group's earlier locks.
            Consumer<String> log = name.equals(names.get(0)) ? Log::warnOnThisThread : Log::warn;
            return new Waiter(session, name, options, deadline, onRefusal, log);
        };
        while (true) {
            List<Renewal> leases = new ArrayList<>(names.size());
            boolean isWhole = false;
            try {
                isWhole = takeAll(names, waiterFor, leases) && confirmEarlier(leases, options);
                if (isWhole) {
                    return Optional.of(new HeldLock(session, leases, options));
                }
            } catch (LockfenceException failure) {
                if (!(failure instanceof UnavailableException) || deadline.hasPassed()) {
                    if (leases.size() == names.size()) { // otherwise, a waiter has warned with its own lock's name
                        Outages.acquireFailed(names.get(0), failure);
                    }
                    throw failure;
                }
            } finally {
                if (!isWhole) {
                    leases.forEach(Renewal::release);
                }
            }
            if (deadline.hasPassed()) {
                return Optional.empty();
            }
        }
    }

    /** Stops early if one of the locks that it has taken is lost. */
    private static boolean takeAll(List<String> names, Function<String, Waiter> waiterFor, List<Renewal> leases)
            throws InterruptedException {
        for (String name : names) {
            Optional<Renewal> lease =
                    waiterFor.apply(name).acquire(() -> leases.stream().allMatch(Renewal::isHeld));
            if (lease.isEmpty()) {
                return false;
            }
            leases.add(lease.get());
        }
        return true;
    }

    /** The earlier locks may have been broken since their last check. */
    private static boolean confirmEarlier(List<Renewal> leases, LockOptions options) {
        return leases.subList(0, leases.size() - 1).stream().allMatch(lease -> lease.extend(options.ttl));
    }
}
