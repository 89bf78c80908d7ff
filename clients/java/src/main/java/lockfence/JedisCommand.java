package lockfence;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import redis.clients.jedis.CommandArguments;
import redis.clients.jedis.Protocol;
import redis.clients.jedis.args.Rawable;
import redis.clients.jedis.exceptions.JedisConnectionException;
import redis.clients.jedis.exceptions.JedisDataException;

/** A request in Jedis's terms. Jedis reads an argument's bytes when it writes them, which shows whether it was sent. */
final class JedisCommand {
    private static final StackWalker STACK = StackWalker.getInstance(StackWalker.Option.RETAIN_CLASS_REFERENCE);

    final CommandArguments arguments;

    private final Request request;
    private volatile boolean isSent;
    private int releasesSent;

    JedisCommand(Request request) {
        byte[] command = request.command().getBytes(UTF_8);
        this.request = request;
        arguments = JedisInternals.newArguments(() -> command);
        for (int index = 0; index < request.arguments().size(); index++) {
            if (index == request.keyIndex()) {
                arguments.key(request.key());
            } else {
                arguments.addObjects(new Argument(request.arguments().get(index)));
            }
        }
    }

    private final class Argument implements Rawable {
        private final byte[] bytes;

        Argument(byte[] bytes) {
            this.bytes = bytes;
        }

        @Override
        public byte[] getRaw() {
            isSent = true;
            // A tracer reads arguments too. A release has only one beside its key.
            if (request.isRelease() && STACK.getCallerClass() == Protocol.class) {
                releasesSent++;
            }
            return bytes;
        }
    }

    /** A node that redirects a command has not run it. */
    void redirected() {
        isSent = false;
    }

    Object toReply(Object raw) {
        if (releasesSent > 1 && Long.valueOf(0).equals(raw)) {
            // This shows no loss: the first one may have released the lock.
            throw new JedisConnectionException("the client sent the release twice");
        }
        return decode(raw);
    }

    LockfenceException toException(RuntimeException failure) {
        return Causes.find(failure, JedisDataException.class)
                .map(error -> ServerErrors.toException(error.getMessage(), request))
                .or(() -> Causes.refusedCertificate(failure))
                .orElseGet(
                        () -> isSent ? UnavailableException.unanswered(failure) : UnavailableException.unsent(failure));
    }

    private static Object decode(Object reply) {
        if (reply instanceof byte[] bytes) {
            return Replies.decode(bytes);
        }
        if (!(reply instanceof List<?> items)) {
            return reply;
        }
        List<Object> decoded = new ArrayList<>(items.size());
        for (Object item : items) {
            if (item instanceof Map.Entry<?, ?> entry) {
                decoded.add(decode(entry.getKey()));
                decoded.add(decode(entry.getValue()));
            } else {
                decoded.add(decode(item));
            }
        }
        return decoded;
    }
}
