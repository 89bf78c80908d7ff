package lockfence.kit;

import static lockfence.kit.Checks.eventually;

import io.lettuce.core.RedisURI;
import io.lettuce.core.cluster.RedisClusterClient;
import io.lettuce.core.resource.ClientResources;
import io.lettuce.core.resource.Delay;
import java.time.Duration;
import java.util.Deque;
import java.util.List;
import java.util.UUID;
import java.util.concurrent.ConcurrentLinkedDeque;
import java.util.concurrent.CountDownLatch;
import java.util.stream.Stream;
import lockfence.HeldLock;
import lockfence.LockOptions;
import lockfence.Lockfence;
import lockfence.UnavailableException;
import lockfence.conformance.Clients;
import org.junit.jupiter.api.AfterEach;
import redis.clients.jedis.exceptions.JedisException;

/** The base of tests. It closes what they start. */
public abstract class Scenario {
    protected static final Duration HOUR = Duration.ofHours(1);
    /** No test can pass because such a lease expires. */
    protected static final LockOptions LONG = LockOptions.defaults().ttl(HOUR);

    private final Deque<AutoCloseable> started = new ConcurrentLinkedDeque<>();

    protected <T extends AutoCloseable> T own(T resource) {
        started.push(resource);
        return resource;
    }

    protected Server server(String... options) throws Exception {
        return own(Server.withModule(options));
    }

    /** Starts a replica at this distance, and makes the primary wait for it. */
    protected Server replicate(Server primary, Duration distance) throws Exception {
        return replicate(primary, own(new Proxy(primary, distance)));
    }

    protected Server replicate(Server primary, Proxy link) throws Exception {
        // After a diskless sync, a replica can get no changes for a second, which would begin a pause.
        primary.send("CONFIG", "SET", "repl-diskless-sync", "no");
        Server replica = server("--replicaof", Server.HOST, String.valueOf(link.port()));
        waitForReplicas(primary);
        return replica;
    }

    protected static void waitForReplicas(Server primary) throws Exception {
        primary.send("CONFIG", "SET", "lockfence.replica-wait-ms", 15_000);
        eventually(() -> primary.send("INFO", "lockfence").toString().contains("replica_wait_state:ok"));
    }

    protected Lockfence connect(String driver, Server server) throws InterruptedException {
        return connect(driver, "single", server.port());
    }

    protected Lockfence connect(String driver, String topology, int port) throws InterruptedException {
        Lockfence locks = own(Clients.connect(driver, topology, List.of(String.valueOf(port))))
                .locks();
        locks.acquire("{a}:connect").close();
        return locks;
    }

    /** Two primaries: the first has the slot of {a}, and the second that of {b}. */
    protected List<Server> cluster() throws Exception {
        return clusterOf(server("--cluster-enabled", "yes"), server("--cluster-enabled", "yes"));
    }

    protected static List<Server> clusterOf(Server first, Server second) throws Exception {
        first.send("CLUSTER", "ADDSLOTSRANGE", 8192, 16383);
        second.send("CLUSTER", "ADDSLOTSRANGE", 0, 8191);
        first.send("CLUSTER", "SET-CONFIG-EPOCH", 1);
        second.send("CLUSTER", "SET-CONFIG-EPOCH", 2);
        Object bus = ((List<?>) second.send("CONFIG", "GET", "cluster-port")).get(1);
        first.send("CLUSTER", "MEET", Server.HOST, second.port(), bus);
        awaitCluster(first);
        awaitCluster(second);
        return List.of(first, second);
    }

    protected Server clusterOfOne() throws Exception {
        Server node = server("--cluster-enabled", "yes", "--cluster-announce-ip", Server.HOST);
        node.send("CLUSTER", "ADDSLOTSRANGE", 0, 16383);
        awaitCluster(node);
        return node;
    }

    /** A cluster's client that does not reconnect within a test. */
    protected RedisClusterClient lettuceThatBacksOff(int port) {
        ClientResources resources =
                ClientResources.builder().reconnectDelay(Delay.constant(HOUR)).build();
        own(() -> resources.shutdown().get());
        return own(RedisClusterClient.create(resources, RedisURI.create(Server.HOST, port)));
    }

    /** Makes Jedis open this many connections, with requests that are open at the same time. */
    protected static void openIdleConnections(Lockfence locks, Server server, Proxy proxy, int count) throws Exception {
        String name = UUID.randomUUID().toString();
        long before = server.statistic("cmdstat_lock.info:calls=");
        CountDownLatch replies = proxy.holdRepliesFrom(name);
        List<Task<Boolean>> requests = Stream.generate(() -> Task.start(() -> succeeds(() -> locks.info(name))))
                .limit(count)
                .toList();
        eventually(() -> server.statistic("cmdstat_lock.info:calls=") >= before + count
                || requests.stream().anyMatch(request -> request.future().isDone()));
        replies.countDown();
        for (Task<Boolean> request : requests) {
            request.result();
        }
    }

    protected static long takeAndRelease(Lockfence locks, String name) throws InterruptedException {
        try (HeldLock lock = locks.acquire(name, LONG)) {
            return lock.token();
        }
    }

    protected static boolean succeeds(Runnable request) {
        try {
            request.run();
            return true;
        } catch (UnavailableException | JedisException notYet) {
            return false;
        }
    }

    protected static void awaitCluster(Server node) throws Exception {
        eventually(() -> node.send("CLUSTER", "INFO").toString().contains("cluster_state:ok"));
    }

    protected static void awaitSubscriber(Server sentinel) throws Exception {
        eventually(() -> sentinel.send("CLIENT", "LIST").toString().contains(" sub=1 "));
    }

    @AfterEach
    protected void closeAll() throws Exception {
        for (AutoCloseable resource : started) {
            resource.close();
        }
    }
}
