package lockfence;

import java.util.ArrayDeque;
import java.util.Deque;
import java.util.Iterator;
import java.util.Optional;

/** Takes over a detached lock. It gives the holder a new owner, so that only the first resume of a string succeeds. */
final class Resume {
    private static final int MAX_IN_DOUBT = 10_000;

    /** The owners of this process's failed resumes, oldest first. Each may hold its lock, so a retry must use it. */
    private static final Deque<InDoubt> IN_DOUBT = new ArrayDeque<>();

    private record InDoubt(String detachedOwner, String owner, Deadline leaseEnds) {}

    private final Session session;
    private final Detached lock;

    Resume(Session session, Detached lock) {
        if (lock.servers() != 1) {
            throw new IllegalArgumentException("lock " + Names.quoted(lock.name()) + " was taken on a quorum of "
                    + lock.servers() + " servers, and this library has no quorum");
        }
        this.session = session;
        this.lock = lock;
    }

    /** Renews the lease, and never acquires. */
    Renewal takeOver() {
        Optional<String> owner = takeOwnerInDoubt().or(() -> Optional.of(Names.newOwner(lock.options().holder)));
        // If several resumes have failed at the same time, any one of their owners may be the holder.
        for (; owner.isPresent(); owner = takeOwnerInDoubt()) {
            try {
                Optional<Renewal> lease = takeOverAs(owner.get());
                if (lease.isPresent()) {
                    return lease.get();
                }
            } catch (RuntimeException failure) {
                remember(owner.get());
                throw failure;
            }
        }
        throw new LockLostException("lock " + Names.quoted(lock.name())
                + " is lost: it was already resumed, or it expired or was released or broken,"
                + " or the server restarted or failed over");
    }

    private Optional<Renewal> takeOverAs(String owner) {
        Deadline sent = session.now();
        boolean isHeld = extendAs(owner);
        // The lease counts from before its request, which may have waited long for the first connection.
        if (isHeld && sent.plus(lock.options().ttl.dividedBy(3)).hasPassed()) {
            sent = session.now();
            isHeld = extendAs(owner);
        }
        return isHeld
                ? Optional.of(Renewal.start(session, lock.name(), owner, lock.token(), lock.options(), sent))
                : Optional.empty();
    }

    private boolean extendAs(String owner) {
        Request request = Request.of(
                        "LOCK.EXTEND",
                        lock.name(),
                        lock.owner(),
                        lock.options().ttl.toMillis())
                .with("OWNER", owner);
        try {
            if (Long.valueOf(1).equals(session.sendPastMigration(request, session.driver::call))) {
                return true;
            }
        } catch (LockfenceException failure) {
            if (ServerErrors.hasCode(failure, "WRONGTYPE")) {
                return false;
            }
            throw failure;
        }
        // After a crash or an eviction, the new owner has taken over the lease's stand-in, which would block the lock.
        new Release(session, lock.name(), owner, lock.options().ttl, session.now()).now();
        return false;
    }

    /** Removes the owner, so that two resumes never share one. */
    private Optional<String> takeOwnerInDoubt() {
        synchronized (IN_DOUBT) {
            for (Iterator<InDoubt> all = IN_DOUBT.iterator(); all.hasNext(); ) {
                InDoubt earlier = all.next();
                if (earlier.detachedOwner.equals(lock.owner())) {
                    all.remove();
                    return Optional.of(earlier.owner);
                }
            }
            return Optional.empty();
        }
    }

    /** For two TTLs: a delayed request can run until the lease ends, and then renews it. */
    private void remember(String owner) {
        Deadline leaseEnds = Deadline.after(lock.options().ttl.multipliedBy(2));
        synchronized (IN_DOUBT) {
            IN_DOUBT.removeIf(earlier -> earlier.leaseEnds.hasPassed());
            if (IN_DOUBT.size() == MAX_IN_DOUBT) {
                IN_DOUBT.removeFirst();
            }
            IN_DOUBT.add(new InDoubt(lock.owner(), owner, leaseEnds));
        }
    }
}
