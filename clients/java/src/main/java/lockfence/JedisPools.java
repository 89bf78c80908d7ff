package lockfence;

import java.util.List;
import java.util.Objects;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.locks.Condition;
import java.util.stream.Stream;
import redis.clients.jedis.Jedis;
import redis.clients.jedis.UnifiedJedis;
import redis.clients.jedis.providers.ClusterConnectionProvider;
import redis.clients.jedis.providers.ConnectionProvider;
import redis.clients.jedis.providers.SentineledConnectionProvider;
import redis.clients.jedis.util.JedisClusterCRC16;
import redis.clients.jedis.util.Pool;

/** The pools behind the user's client, and what a failover does to them. They are known from the first request on. */
final class JedisPools {
    private final JedisClosedPools closedPools = new JedisClosedPools();

    /** A {@code UnifiedJedis}, or the pool of a {@code Jedis}. */
    private volatile Object source;

    private volatile ConnectionProvider provider;
    /** Only the timer's thread uses it. */
    private CompletableFuture<Void> waking = CompletableFuture.completedFuture(null);

    /** Spring's factory has another client or pool after each start. */
    void learnFrom(Object client) {
        if (client instanceof Jedis jedis) {
            source = JedisInternals.poolOf(jedis).orElse(null);
        } else if (client != source) {
            provider = JedisInternals.providerOf((UnifiedJedis) client).orElse(null);
            source = client;
            watchCurrentPools();
        }
    }

    /** On another thread, because Jedis locks its list of pools while it closes one, which can take many timeouts. */
    void wakeStrandedThreads() {
        if (replacesPools() && waking.isDone()) {
            waking = CompletableFuture.runAsync(
                    () -> {
                        watchCurrentPools();
                        closedPools.wakeWaiters();
                    },
                    Background.THREADS);
        }
    }

    private boolean replacesPools() {
        return cluster() != null || provider instanceof SentineledConnectionProvider;
    }

    private void watchCurrentPools() {
        if (replacesPools() && source instanceof UnifiedJedis client) {
            closedPools.watch(JedisInternals.poolsOf(client));
        }
    }

    /** Null outside of a cluster. */
    ClusterConnectionProvider cluster() {
        return provider instanceof ClusterConnectionProvider cluster ? cluster : null;
    }

    /** The primary whose pool serves the request now. Empty if the client has one pool for good. */
    String nodeOf(Request request) {
        if (provider instanceof ClusterConnectionProvider cluster) {
            return Objects.toString(cluster.getNode(JedisClusterCRC16.getSlot(request.key())), "");
        }
        return provider instanceof SentineledConnectionProvider sentinels ? primaryOf(sentinels) : "";
    }

    /** Identifies the primary by its pool, because Jedis shows the new address while it still uses the old pool. */
    private static String primaryOf(SentineledConnectionProvider sentinels) {
        return JedisInternals.poolOf(sentinels)
                .map(pool -> Integer.toHexString(System.identityHashCode(pool)))
                .orElseGet(() -> Objects.toString(sentinels.getCurrentMaster(), ""));
    }

    /** Whether Jedis has closed this node's pool because of a failover, and not because the client was closed. */
    boolean isRetired(String node) {
        if (node.isEmpty()) {
            return false;
        }
        if (provider instanceof ClusterConnectionProvider cluster) {
            Set<String> nodes = cluster.getNodes().keySet();
            return !nodes.isEmpty() && !nodes.contains(node);
        }
        return provider instanceof SentineledConnectionProvider sentinels && !node.equals(primaryOf(sentinels));
    }

    /** A pool that closes interrupts the threads that await its {@link Condition}, and none that wait in another way. */
    boolean isOfFailover(InterruptedException interrupt, String node) {
        StackTraceElement[] stack = interrupt.getStackTrace();
        return isRetired(node)
                && stack.length > 0
                && stack[0].getClassName().startsWith(Condition.class.getPackageName());
    }

    List<? extends Pool<?>> poolsOf(String node) {
        if (provider instanceof ClusterConnectionProvider cluster) {
            return Stream.ofNullable(cluster.getNodes().get(node)).toList();
        }
        if (source instanceof UnifiedJedis client) {
            return JedisInternals.poolsOf(client);
        }
        return source instanceof Pool<?> pool ? List.of(pool) : List.of();
    }
}
