package lockfence;

import io.lettuce.core.RedisURI;
import io.lettuce.core.api.StatefulRedisConnection;
import io.lettuce.core.cluster.RedisClusterClient;
import io.lettuce.core.cluster.SlotHash;
import io.lettuce.core.cluster.StatefulRedisClusterConnectionImpl;
import io.lettuce.core.cluster.models.partitions.ClusterPartitionParser;
import io.lettuce.core.cluster.models.partitions.Partitions;
import io.lettuce.core.cluster.models.partitions.RedisClusterNode;
import java.util.ArrayList;
import java.util.Collections;
import java.util.List;
import java.util.Optional;
import java.util.concurrent.CompletableFuture;
import java.util.function.BooleanSupplier;
import java.util.function.Supplier;
import lockfence.LettucePool.Link;

/**
 * Finds the primary of a key in a cluster. Lettuce reads the map of slots again only when it is told to, and then waits
 * for every node, up to a minute for one that hangs. Meanwhile the library's connections use another node's map.
 */
final class LettuceSlots {
    private static final int NODES_TO_ASK = 3;

    private final SlotRefresh refreshes = new SlotRefresh();
    private final SlotRefresh questions = new SlotRefresh();
    /** Null unless a node has named a newer primary during the client's refresh. */
    private volatile Partitions interim;

    record Node(String host, int port) {
        /** Also stands for a server outside of a cluster. */
        static final Node UNKNOWN = new Node("", 0);

        static Node of(RedisClusterNode node) {
            RedisURI uri = node == null ? null : node.getUri();
            return uri == null || uri.getHost() == null ? UNKNOWN : new Node(uri.getHost(), uri.getPort());
        }
    }

    static Node primaryOf(Link link, byte[] key) {
        return clusterOf(link)
                .map(cluster -> Node.of(cluster.getPartitions().getMasterBySlot(SlotHash.getSlot(key))))
                .orElse(Node.UNKNOWN);
    }

    static CompletableFuture<StatefulRedisConnection<byte[], byte[]>> connect(Link link, Node node) {
        return clusterOf(link).orElseThrow().getConnectionAsync(node.host, node.port);
    }

    void opened(Link link) {
        Optional.ofNullable(interim).ifPresent(map -> clusterOf(link).ifPresent(cluster -> cluster.setPartitions(map)));
    }

    /** Returns at once. {@code onNewMap} gives the connection that must get the new map. */
    void lookForPrimary(Link link, byte[] key, Supplier<Link> onNewMap) {
        refreshes.request(() -> {
            try {
                ((RedisClusterClient) link.client()).refreshPartitions();
            } finally {
                interim = null;
            }
        });
        questions.request(() -> askOtherNodes(link, SlotHash.getSlot(key), onNewMap));
    }

    /** Lettuce shows a map before it routes by it. So this also waits for the end of the refresh, or of {@link #adopt}. */
    boolean shows(BooleanSupplier hasNewPrimary) {
        return refreshes.shows(() -> hasNewPrimary.getAsBoolean() && hasAdopted()) || hasNewPrimary.getAsBoolean();
    }

    private synchronized boolean hasAdopted() {
        return interim != null;
    }

    private void askOtherNodes(Link link, int slot, Supplier<Link> onNewMap) {
        Partitions known = clusterOf(link).orElseThrow().getPartitions();
        RedisClusterNode failed = known.getMasterBySlot(slot);
        List<RedisClusterNode> others = new ArrayList<>(known);
        others.remove(failed);
        Collections.shuffle(others);
        for (RedisClusterNode other : others.subList(0, Math.min(NODES_TO_ASK, others.size()))) {
            var unused = connect(link, Node.of(other))
                    .thenCompose(node -> node.async().clusterNodes())
                    .thenAcceptAsync(text -> adopt(parse(text), slot, failed, onNewMap), Background.THREADS);
        }
    }

    private synchronized void adopt(Partitions map, int slot, RedisClusterNode failed, Supplier<Link> onNewMap) {
        RedisClusterNode named = map.getMasterBySlot(slot);
        boolean isNewer = named != null
                && !Node.of(named).equals(Node.of(failed))
                && (failed == null || named.getConfigEpoch() >= failed.getConfigEpoch());
        if (isNewer && refreshes.isRunning()) {
            interim = map;
            Optional.ofNullable(onNewMap.get()).ifPresent(this::opened);
        }
    }

    private static Partitions parse(String text) {
        Partitions map = ClusterPartitionParser.parse(text);
        map.reload(map.stream().filter(node -> Node.of(node).port != 0).toList());
        return map;
    }

    private static Optional<StatefulRedisClusterConnectionImpl<byte[], byte[]>> clusterOf(Link link) {
        return link != null && link.connection() instanceof StatefulRedisClusterConnectionImpl<byte[], byte[]> cluster
                ? Optional.of(cluster)
                : Optional.empty();
    }
}
