package lockfence;

import java.net.SocketTimeoutException;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Collections;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.WeakHashMap;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Semaphore;
import java.util.concurrent.atomic.AtomicReference;
import java.util.function.BooleanSupplier;
import java.util.function.Function;
import redis.clients.jedis.CommandArguments;
import redis.clients.jedis.Connection;
import redis.clients.jedis.HostAndPort;
import redis.clients.jedis.Jedis;
import redis.clients.jedis.Protocol;
import redis.clients.jedis.UnifiedJedis;
import redis.clients.jedis.exceptions.JedisAskDataException;
import redis.clients.jedis.exceptions.JedisConnectionException;
import redis.clients.jedis.exceptions.JedisDataException;
import redis.clients.jedis.exceptions.JedisException;
import redis.clients.jedis.exceptions.JedisRedirectionException;
import redis.clients.jedis.providers.ClusterConnectionProvider;
import redis.clients.jedis.util.JedisClusterCRC16;
import redis.clients.jedis.util.Pool;

/** Requests through Jedis, with its timeouts. Jedis resets a socket that timed out, so its request cannot run later. */
final class JedisDriver implements Driver {
    static final int DEFAULT_POOL_SIZE = 8;

    private static final int UNLIMITED_POOL_SIZE = 64;
    private static final int MAX_THREADS_OF_A_KIND = 16;
    /** For a client that does not show its timeout. */
    private static final int ASSUMED_TIMEOUT_MS = 500;
    /** A closed idle connection fails sooner. A server whose replicas are silent closes one after a second. */
    private static final Duration AT_ONCE = Duration.ofMillis(900);

    private static final Duration SWEEP_PAUSE = Duration.ofSeconds(1);

    /** All drivers on one pool have one share of it. */
    private static final Map<Object, Share> SHARES = Collections.synchronizedMap(new WeakHashMap<>());

    /** Lends a {@code UnifiedJedis} or a {@code Jedis}. */
    interface Lender {
        Object lend(Function<Object, Object> work);
    }

    /** Who may send a request again. A cluster's client sleeps for seconds between its attempts. */
    private enum Retries {
        NONE,
        BY_LIBRARY,
        /** By a cluster's client if the application has raised its attempts, and otherwise by the library. */
        AS_CONFIGURED
    }

    /** Waiters may use half of a pool to ask, and a quarter to block. Checks may use a quarter, and renewals all. */
    private record Share(int poolSize, Turnstile asking, Semaphore blocking, Turnstile checking, Turnstile renewing) {
        static Share of(int poolSize) {
            int size = poolSize < 0 ? UNLIMITED_POOL_SIZE : poolSize;
            return new Share(
                    size,
                    new Turnstile(size / 2),
                    new Semaphore(size / 4),
                    new Turnstile(Math.min(size / 4, MAX_THREADS_OF_A_KIND)),
                    new Turnstile(Math.min(size, MAX_THREADS_OF_A_KIND)));
        }
    }

    private final Lender lender;
    private final Share share;
    private final SlotRefresh slots = new SlotRefresh();
    private final SpareKeys spareKeys = new SpareKeys(this::callAsConfigured, JedisClusterCRC16::getSlot);
    private final JedisPools pools = new JedisPools();
    private final InOrder inOrder = new InOrder();
    /** Null until a waiter needs it. */
    private volatile Integer timeoutMs;
    /** If new connections lead to a replica too, replacing them does not help for now. */
    private volatile Deadline sweepAt = Deadline.now();

    static void checkVersion() {
        Versions.require("Jedis 5", () -> JedisInternals.newArguments(Protocol.Command.PING));
    }

    JedisDriver(Object pool, int poolSize, Lender lender) {
        this.lender = lender;
        this.share = SHARES.computeIfAbsent(pool, key -> Share.of(poolSize));
    }

    @Override
    public Object call(Request request) {
        return pools.cluster() != null && request.isConfirmation()
                ? spareKeys.confirm(request)
                : callAsConfigured(request);
    }

    private Object callAsConfigured(Request request) {
        return runOnSoundConnection(request, Retries.AS_CONFIGURED);
    }

    @Override
    public Object write(Request request) {
        return runOnSoundConnection(request, Retries.NONE);
    }

    @Override
    public Object ask(Request request, Optional<Deadline> waitEnds) throws InterruptedException {
        Retries retries = waitEnds.isPresent() ? Retries.BY_LIBRARY : Retries.AS_CONFIGURED;
        return share.asking.pass(pools.nodeOf(request), waitEnds, () -> runOnSoundConnection(request, retries));
    }

    @Override
    public CompletableFuture<Object> send(Request request) {
        return (request.isCheck() ? share.checking : share.renewing)
                .passLater(pools.nodeOf(request), () -> start(request));
    }

    /** Only a cluster's client can block here: finding a request's node needs the lock of its slot map. */
    @Override
    public void dispatch(Runnable task) {
        if (isCluster()) {
            inOrder.execute(task);
        } else {
            task.run();
        }
    }

    @Override
    public OpenRenewal renew(Request request, Duration patience) {
        JedisRenewal renewal = new JedisRenewal(pools, request, patience);
        CompletableFuture<Object> reply = share.renewing.passLater(renewal.node, () -> renewal.watch(start(request)));
        return new OpenRenewal(reply, renewal::hangs);
    }

    @Override
    public BooleanSupplier watchCall(Request request, Duration patience, CompletableFuture<?> end) {
        JedisRenewal renewal = new JedisRenewal(pools, request, patience);
        var unused = renewal.watch(end);
        return renewal::hangs;
    }

    /** On another thread, because an interrupt does not end the read of a socket. */
    @Override
    public Optional<CompletableFuture<Object>> block(Request request, long maxWaitMs) {
        if (!share.blocking.tryAcquire()) {
            return Optional.empty();
        }
        long waitMs = Math.min(maxWaitMs, Driver.longestWaitMs(timeoutMs(request)));
        if (waitMs == 0) {
            share.blocking.release();
            return Optional.empty();
        }
        return Optional.of(
                start(request.with("WAIT", waitMs)).whenComplete((reply, failure) -> share.blocking.release()));
    }

    @Override
    public int poolHeadroom(Request request) {
        return pools.poolsOf(pools.nodeOf(request)).stream()
                .filter(pool -> pool.getMaxTotal() >= 0)
                // A pool that may still open a connection has room, even if an outage has left threads waiting in it.
                .filter(pool -> pool.getCreatedCount() - pool.getDestroyedCount() >= pool.getMaxTotal())
                .mapToInt(pool -> pool.getNumIdle() - pool.getNumWaiters())
                .reduce(1, Math::min);
    }

    @Override
    public boolean isCluster() {
        return pools.cluster() != null;
    }

    @Override
    public void onHeartbeat() {
        pools.wakeStrandedThreads();
    }

    @Override
    public void close() {}

    private CompletableFuture<Object> start(Request request) {
        return CompletableFuture.supplyAsync(
                () -> runOnSoundConnection(request, Retries.BY_LIBRARY), Background.THREADS);
    }

    /** Jedis lends idle connections that the server has closed, or that lead to a former primary. This goes past them. */
    private Object runOnSoundConnection(Request request, Retries retries) {
        RepeatedRequest repeated = new RepeatedRequest(request);
        UnavailableException outage = null;
        for (int attempt = 0; attempt <= share.poolSize + 1; attempt++) {
            Deadline atOnce = Deadline.after(AT_ONCE);
            String asked = pools.nodeOf(request);
            Object reply;
            try {
                reply = run(request, retries);
            } catch (UnavailableException failure) {
                outage = repeated.failed(failure);
                boolean mayRepeat = retries != Retries.NONE || !failure.mayHaveRun();
                boolean foundReplica = ServerErrors.hasCode(failure, "READONLY") && sweepAt.hasPassed();
                if (foundReplica || (retries != Retries.NONE && foundClosed(request, failure) && !atOnce.hasPassed())) {
                    continue;
                }
                String failed = asked.isEmpty() ? pools.nodeOf(request) : asked; // the first request shows the cluster
                if (!failure.mayHaveRun() && pools.isRetired(failed)) {
                    continue;
                }
                if (pools.cluster() != null
                        ? SlotRefresh.isNeededAfter(failure)
                        : ServerErrors.hasCode(failure, "CLUSTERDOWN")) {
                    slots.request(() -> refreshSlots(failed));
                    if (mayRepeat && slots.shows(() -> !failed.equals(pools.nodeOf(request)))) {
                        continue;
                    }
                }
                throw outage;
            }
            return repeated.replied(reply);
        }
        sweepAt = Deadline.after(SWEEP_PAUSE);
        throw outage;
    }

    /** Whether the request met a connection that the server had closed. Another one of the pool may work. */
    private static boolean foundClosed(Request request, UnavailableException failure) {
        // JedisCommand notices that it is sent by the arguments beside its key, so it cannot tell for a key alone.
        boolean mayBeSent = failure.mayHaveRun() || request.arguments().size() == 1;
        // Jedis throws the same class if it cannot open a connection. The message then begins with "Failed to".
        return mayBeSent
                && Causes.find(failure, JedisConnectionException.class)
                        .filter(error -> !String.valueOf(error.getMessage()).startsWith("Failed to "))
                        .isPresent()
                && Causes.findAtAnyNode(failure, SocketTimeoutException.class).isEmpty();
    }

    private Object run(Request request, Retries retries) {
        JedisCommand command = new JedisCommand(request);
        // With the flag set, the pool refuses to wait, and a virtual thread closes its socket.
        boolean interrupted = Thread.interrupted();
        try {
            return command.toReply(withClient(request, client -> {
                try {
                    return client instanceof UnifiedJedis unified
                            ? execute(unified, command, request, retries)
                            : ((Jedis) client).getConnection().executeCommand(command.arguments);
                } catch (JedisDataException refusal) {
                    if (ServerErrors.hasCode(command.toException(refusal), "READONLY") && sweepAt.hasPassed()) {
                        dropConnections(client);
                    }
                    throw refusal;
                }
            }));
        } catch (RuntimeException failure) {
            throw command.toException(failure);
        } finally {
            if (interrupted) {
                Thread.currentThread().interrupt();
            }
        }
    }

    /** Jedis turns an interrupt into a failure. This sets the flag again, if the interrupt was the program's. */
    private Object withClient(Request request, Function<Object, Object> work) {
        AtomicReference<String> node = new AtomicReference<>("");
        try {
            return lender.lend(client -> {
                pools.learnFrom(client);
                node.set(pools.nodeOf(request));
                return work.apply(client);
            });
        } catch (RuntimeException failure) {
            Causes.find(failure, InterruptedException.class)
                    .filter(interrupt -> !pools.isOfFailover(interrupt, node.get()))
                    .ifPresent(interrupt -> Thread.currentThread().interrupt());
            throw failure;
        }
    }

    private Object execute(UnifiedJedis client, JedisCommand command, Request request, Retries retries) {
        CommandArguments arguments = command.arguments;
        ClusterConnectionProvider cluster = pools.cluster();
        try {
            if (cluster != null && goesStraightToNode(client, retries)) {
                try (Connection connection = cluster.getConnection(arguments)) {
                    return connection.executeCommand(arguments);
                }
            }
            return retries == Retries.NONE ? executeOnce(client, arguments) : client.executeCommand(arguments);
        } catch (JedisRedirectionException redirection) {
            // The client's own way follows a redirection, and renews the map of slots.
            if (retries != Retries.NONE) {
                return client.executeCommand(arguments);
            }
            command.redirected();
            if (cluster != null) {
                return follow(redirection, cluster, arguments);
            }
            String harmless = request.isAtFence() ? "TYPE" : "LOCK.INFO"; // a fence's server may lack the module
            client.executeCommand(new JedisCommand(Request.of(harmless, request.key())).arguments);
            throw redirection;
        }
    }

    private static boolean goesStraightToNode(UnifiedJedis client, Retries retries) {
        return switch (retries) {
            case NONE -> !JedisInternals.isUsersSubclass(client); // a cluster's pipeline can swallow an interrupt
            case BY_LIBRARY -> JedisInternals.isPlainCluster(client);
            case AS_CONFIGURED -> JedisInternals.isPlainCluster(client) && !JedisInternals.hasMoreAttempts(client);
        };
    }

    /** Follows one redirection. After a second one, the holder sends its write again. */
    private static Object follow(
            JedisRedirectionException redirection, ClusterConnectionProvider cluster, CommandArguments write) {
        boolean isSlotMoving = redirection instanceof JedisAskDataException;
        if (!isSlotMoving) {
            // Apart from the write, because Jedis hides a failure of this connection.
            try (Connection connection = cluster.getConnection(redirection.getTargetNode())) {
                cluster.renewSlotCache(connection);
            }
        }
        try (Connection connection = cluster.getConnection(redirection.getTargetNode())) {
            if (isSlotMoving) {
                connection.executeCommand(Protocol.Command.ASKING);
            }
            return connection.executeCommand(write);
        }
    }

    /** A client's executor may repeat a command whose reply was lost. A pipeline never does. */
    private static Object executeOnce(UnifiedJedis client, CommandArguments arguments) {
        try {
            return JedisInternals.sendInPipeline(client, arguments).get();
        } catch (IllegalStateException noReply) {
            throw new JedisConnectionException("the connection broke", noReply);
        }
    }

    private static void dropConnections(Object client) {
        if (client instanceof UnifiedJedis unified) {
            JedisInternals.poolsOf(unified).forEach(Pool::clear);
        } else {
            ((Jedis) client).getConnection().setBroken();
        }
    }

    /** Jedis would ask its first node, which may be the one that hangs, or that has been cut off and replaced. */
    private void refreshSlots(String failed) {
        ClusterConnectionProvider cluster = pools.cluster();
        if (cluster == null) {
            lender.lend(client -> JedisInternals.invokeIfPresent(client, "refreshClusterTopology"));
            return;
        }
        List<String> others = new ArrayList<>(cluster.getNodes().keySet());
        Collections.shuffle(others);
        String node = others.stream()
                .filter(other -> !other.equals(failed))
                .findFirst()
                .orElse(failed);
        try (Connection connection = cluster.getConnection(HostAndPort.from(node))) {
            cluster.renewSlotCache(connection);
        } catch (JedisException unreachable) {
            cluster.renewSlotCache(); // this looks up the names of the first nodes again
        }
    }

    private int timeoutMs(Request request) {
        try {
            if (timeoutMs == null) {
                timeoutMs = (Integer) withClient(request, client -> timeoutOf(client, request));
            }
            return timeoutMs;
        } catch (RuntimeException unavailable) {
            return ASSUMED_TIMEOUT_MS;
        }
    }

    private static int timeoutOf(Object client, Request request) {
        if (!(client instanceof UnifiedJedis unified)) {
            return ((Jedis) client).getConnection().getSoTimeout();
        }
        return JedisInternals.providerOf(unified)
                .map(provider -> {
                    try (Connection connection = provider.getConnection(new JedisCommand(request).arguments)) {
                        return connection.getSoTimeout();
                    }
                })
                .orElse(ASSUMED_TIMEOUT_MS);
    }
}
