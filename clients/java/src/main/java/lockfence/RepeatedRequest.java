package lockfence;

/** The attempts at one request. One without a reply may have run, and a later one must not hide that. */
final class RepeatedRequest {
    private final Request request;
    private UnavailableException inDoubt;

    RepeatedRequest(Request request) {
        this.request = request;
    }

    /** Returns what to throw if this attempt is the last. */
    UnavailableException failed(UnavailableException failure) {
        if (failure.mayHaveRun()) {
            inDoubt = failure;
        }
        return inDoubt == null ? failure : inDoubt;
    }

    Object replied(Object reply) {
        if (inDoubt != null && request.isRelease() && reply.equals(0L)) {
            throw inDoubt; // this shows no loss: an earlier attempt may have released the lock
        }
        return reply;
    }
}
