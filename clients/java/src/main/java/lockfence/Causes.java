package lockfence;

import java.security.cert.CertificateException;
import java.util.ArrayList;
import java.util.List;
import java.util.Optional;

/** Finds the reason of a driver's failure. */
final class Causes {
    private static final int MAX_REASONS = 100;

    private Causes() {}

    /** The failure or one of its causes. */
    static <T> Optional<T> find(Throwable failure, Class<T> type) {
        for (Throwable cause = failure; cause != null; cause = cause.getCause()) {
            if (type.isInstance(cause)) {
                return Optional.of(type.cast(cause));
            }
        }
        return Optional.empty();
    }

    /** Also looks at suppressed exceptions, in which a driver reports each node that it could not connect to. */
    static <T> Optional<T> findAtAnyNode(Throwable failure, Class<T> type) {
        return reasons(failure).stream()
                .filter(type::isInstance)
                .map(type::cast)
                .findFirst();
    }

    static Optional<LockfenceException> refusedCertificate(Throwable failure) {
        boolean isRefused = findAtAnyNode(failure, CertificateException.class).isPresent();
        return isRefused
                ? Optional.of(
                        new LockfenceException("cannot trust the server's certificate: " + describe(failure), failure))
                : Optional.empty();
    }

    /** The failure, and its innermost reason if it does not name that. */
    static String describe(Throwable failure) {
        List<Throwable> reasons = reasons(failure);
        String innermost = reasons.get(reasons.size() - 1).getMessage();
        String text = failure.toString();
        return innermost == null || text.contains(innermost) ? text : text + " (" + innermost + ")";
    }

    /** From the outside in. The limit ends a circle. */
    private static List<Throwable> reasons(Throwable failure) {
        List<Throwable> reasons = new ArrayList<>(List.of(failure));
        for (int index = 0; index < reasons.size() && index < MAX_REASONS; index++) {
            Throwable reason = reasons.get(index);
            reasons.addAll(List.of(reason.getSuppressed()));
            Optional.ofNullable(reason.getCause()).ifPresent(reasons::add);
        }
        return reasons;
    }
}
