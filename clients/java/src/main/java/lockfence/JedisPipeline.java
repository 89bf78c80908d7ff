package lockfence;

import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import redis.clients.jedis.Connection;
import redis.clients.jedis.Jedis;
import redis.clients.jedis.UnifiedJedis;
import redis.clients.jedis.exceptions.JedisDataException;
import redis.clients.jedis.providers.ConnectionProvider;

/** Requests to one node that share a connection and a round trip. None is sent twice. */
final class JedisPipeline {
    private record Entry(Request request, JedisCommand command, CompletableFuture<Object> reply) {}

    private final List<Entry> entries = new ArrayList<>();

    CompletableFuture<Object> add(Request request) {
        Entry entry = new Entry(request, new JedisCommand(request), new CompletableFuture<>());
        entries.add(entry);
        return entry.reply;
    }

    Request firstRequest() {
        return entries.get(0).request;
    }

    /** {@code client} is a {@code UnifiedJedis} or a {@code Jedis}. */
    List<Object> run(Object client) {
        if (client instanceof Jedis jedis) {
            return exchange(jedis.getConnection());
        }
        ConnectionProvider provider =
                JedisInternals.providerOf((UnifiedJedis) client).orElseThrow();
        try (Connection connection = provider.getConnection(entries.get(0).command.arguments)) {
            return exchange(connection);
        }
    }

    /** Fails the requests that have no outcome yet. Returns the failure in the library's terms. */
    LockfenceException fail(Throwable failure) {
        entries.forEach(entry -> entry.reply.completeExceptionally(translate(entry, failure)));
        return translate(entries.get(0), failure);
    }

    private List<Object> exchange(Connection connection) {
        List<Object> replies;
        try {
            entries.forEach(entry -> connection.sendCommand(entry.command.arguments));
            replies = connection.getMany(entries.size());
        } catch (RuntimeException failure) {
            connection.setBroken(); // its next user must not get these replies
            throw failure;
        }
        for (int index = 0; index < entries.size(); index++) {
            Entry entry = entries.get(index);
            if (replies.get(index) instanceof JedisDataException refusal) {
                entry.reply.completeExceptionally(translate(entry, refusal));
            } else {
                entry.reply.complete(entry.command.toReply(replies.get(index)));
            }
        }
        return replies;
    }

    private static LockfenceException translate(Entry entry, Throwable failure) {
        return failure instanceof LockfenceException known ? known : entry.command.toException(failure);
    }
}
