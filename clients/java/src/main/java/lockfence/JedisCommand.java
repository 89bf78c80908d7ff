package lockfence;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import redis.clients.jedis.CommandArguments;
import redis.clients.jedis.Connection;
import redis.clients.jedis.exceptions.JedisDataException;

/** A request in Jedis's terms, which knows whether it was sent. */
final class JedisCommand {
    private final Request request;
    private boolean isSent;

    JedisCommand(Request request) {
        this.request = request;
    }

    Object runOn(Connection connection) {
        return connection.executeCommand(argumentsToSend());
    }

    /** The caller reads the reply. */
    void sendOn(Connection connection) {
        connection.sendCommand(argumentsToSend());
    }

    private CommandArguments argumentsToSend() {
        byte[] command = request.command().getBytes(UTF_8);
        CommandArguments arguments = new CommandArguments(() -> command)
                .addObjects(request.arguments().toArray());
        isSent = true;
        return arguments;
    }

    /** A node that redirects a command has not run it. */
    void redirected() {
        isSent = false;
    }

    Object toReply(Object raw) {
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
