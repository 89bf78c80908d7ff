package lockfence;

import static java.nio.charset.StandardCharsets.US_ASCII;

import java.util.ArrayList;
import java.util.List;

/** How {@link Deferral} words a request for the server, and how the usual reply is found in the server's. */
enum Form {
    PLAIN,
    /** The server reports success at once, as a pair of a receipt and the usual reply. */
    DEFERRED;

    Request of(Request request) {
        return switch (this) {
            case PLAIN -> request;
            case DEFERRED -> request.isOfLock() ? request.with("DEFER") : withMarkedToken(request);
        };
    }

    /** A refusal of a deferred request is no pair: it is null, 0, or the longer map of {@code WITHINFO}. */
    static boolean isPair(Object reply) {
        return reply instanceof List<?> items && items.size() == 2;
    }

    Object usualReply(Object reply) {
        return this == DEFERRED && isPair(reply) ? ((List<?>) reply).get(1) : reply;
    }

    private static Request withMarkedToken(Request request) {
        List<byte[]> arguments = new ArrayList<>(request.arguments());
        arguments.set(1, (new String(arguments.get(1), US_ASCII) + ":DEFER").getBytes(US_ASCII));
        return new Request(request.command(), arguments, request.keyIndex());
    }
}
