package lockfence;

import io.lettuce.core.RedisClient;
import io.lettuce.core.RedisCommandExecutionException;
import io.lettuce.core.RedisURI;
import io.lettuce.core.pubsub.RedisPubSubAdapter;
import io.lettuce.core.pubsub.StatefulRedisPubSubConnection;
import java.time.Duration;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.function.Consumer;

/**
 * Listens to all sentinels for a failover. Lettuce asks one of them, and only when it connects, so it would go on
 * writing to a former primary that still answers.
 */
final class LettuceSentinels {
    private static final Duration CHECK_INTERVAL = Duration.ofSeconds(1);

    private final Consumer<RedisURI> onFailover;
    private final Map<RedisURI, CompletableFuture<StatefulRedisPubSubConnection<String, String>>> subscriptions =
            new HashMap<>();
    private RedisClient watched;
    private boolean isClosed;

    LettuceSentinels(Consumer<RedisURI> onFailover) {
        this.onFailover = onFailover;
    }

    /** Does nothing for a client without sentinels. */
    synchronized void watch(RedisClient client) {
        if (!client.equals(watched)) {
            unsubscribe();
            watched = client;
            LettuceInternals.uriOf(client)
                    .filter(uri -> !uri.getSentinels().isEmpty())
                    .ifPresent(uri -> keepSubscribed(client, uri));
        }
    }

    synchronized List<CompletableFuture<Void>> close() {
        isClosed = true;
        return unsubscribe();
    }

    /** A sentinel may be down at first, and the client's options may forbid Lettuce to reconnect. */
    private synchronized void keepSubscribed(RedisClient client, RedisURI uri) {
        if (isClosed || !client.equals(watched)) {
            return;
        }
        for (RedisURI sentinel : uri.getSentinels()) {
            var current = subscriptions.get(sentinel);
            if (current != null && isBroken(current)) {
                var unused = subscriptions.remove(sentinel).thenCompose(LettucePool::closeSoon);
            }
            subscriptions.computeIfAbsent(
                    sentinel,
                    key -> CompletableFuture.supplyAsync(() -> subscribe(client, uri, sentinel), Background.THREADS));
        }
        var unused = Background.after(CHECK_INTERVAL, () -> keepSubscribed(client, uri));
    }

    /** One that the client's shutdown has closed stays closed. */
    private static boolean isBroken(CompletableFuture<StatefulRedisPubSubConnection<String, String>> subscription) {
        return subscription
                .handle((connection, failure) ->
                        failure != null || !(connection.isOpen() || LettucePool.isClosed(connection)))
                .getNow(false);
    }

    private List<CompletableFuture<Void>> unsubscribe() {
        List<CompletableFuture<Void>> closing = subscriptions.values().stream()
                .map(subscription -> subscription.thenCompose(LettucePool::closeSoon))
                .toList();
        subscriptions.clear();
        return closing;
    }

    private StatefulRedisPubSubConnection<String, String> subscribe(
            RedisClient client, RedisURI uri, RedisURI sentinel) {
        var connection = client.connectPubSub(sentinel);
        connection.addListener(new RedisPubSubAdapter<>() {
            @Override
            public void message(String channel, String message) {
                String[] words = message.split(" ", -1); // name, old host, old port, new host, new port
                if (words.length == 5 && words[0].equals(uri.getSentinelMasterId())) {
                    onFailover.accept(primaryAt(uri, words[3], Integer.parseInt(words[4])));
                }
            }
        });
        var unused = connection.async().subscribe("+switch-master").exceptionally(failure -> {
            if (failure instanceof RedisCommandExecutionException) {
                Log.warn("cannot hear of failovers from the sentinel at " + sentinel.getHost() + ":"
                        + sentinel.getPort() + ", so a former primary may go on granting locks. Allow its user"
                        + " +subscribe and the channel &+switch-master, and restart this program: "
                        + failure.getMessage());
            }
            return null;
        });
        return connection;
    }

    private static RedisURI primaryAt(RedisURI uri, String host, int port) {
        RedisURI primary = RedisURI.Builder.redis(host, port)
                .withSsl(uri)
                .withAuthentication(uri)
                .withDatabase(uri.getDatabase())
                .withTimeout(uri.getTimeout())
                .build();
        primary.setClientName(uri.getClientName());
        return primary;
    }
}
