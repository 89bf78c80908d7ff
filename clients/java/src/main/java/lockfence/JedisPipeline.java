package lockfence;

import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import redis.clients.jedis.Connection;
import redis.clients.jedis.exceptions.JedisDataException;

/** Requests to one node that share a connection and a round trip. None is repeated or redirected. */
final class JedisPipeline {
    private final List<JedisCommand> commands = new ArrayList<>();
    private final List<CompletableFuture<Object>> outcomes = new ArrayList<>();

    /** The result is done after {@link #runOn} has returned, or after {@link #fail}. */
    CompletableFuture<Object> add(Request request) {
        CompletableFuture<Object> outcome = new CompletableFuture<>();
        commands.add(new JedisCommand(request));
        outcomes.add(outcome);
        return outcome;
    }

    /** Returns the server's replies as Jedis has read them. */
    List<Object> runOn(Connection connection) {
        try {
            commands.forEach(command -> command.sendOn(connection));
            List<Object> replies = connection.getMany(commands.size());
            for (int index = 0; index < replies.size(); index++) {
                settle(index, replies.get(index));
            }
            return replies;
        } catch (RuntimeException failure) {
            connection.setBroken(); // the next request would read the remaining replies
            throw failure;
        }
    }

    /** The first command is the most likely to have been sent. */
    LockfenceException toException(RuntimeException failure) {
        return commands.get(0).toException(failure);
    }

    void fail(Throwable failure) {
        outcomes.forEach(outcome -> outcome.completeExceptionally(failure));
    }

    private void settle(int index, Object reply) {
        JedisCommand command = commands.get(index);
        if (reply instanceof JedisDataException error) {
            outcomes.get(index).completeExceptionally(command.toException(error));
        } else {
            outcomes.get(index).complete(command.toReply(reply));
        }
    }
}
