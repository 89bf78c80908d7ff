package lockfence;

import java.net.SocketTimeoutException;
import java.time.Duration;
import java.util.Map;
import java.util.UUID;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;
import org.apache.commons.pool2.PooledObject;
import org.apache.commons.pool2.PooledObjectFactory;
import redis.clients.jedis.Connection;
import redis.clients.jedis.Jedis;
import redis.clients.jedis.util.Pool;

/**
 * Watches one renewal. After a failover behind one address, all idle connections can be dead, and each would cost a whole
 * timeout. A slow server is silent too, but there the open connections are the best ones. A new connection tells the two apart.
 */
final class JedisRenewal {
    /** The lease has ended by then. */
    private static final int MAX_TRIALS = 6;
    /** At the end of a stall, the server answers both connections at about the same time. */
    private static final Duration HEAD_START = Duration.ofMillis(100);

    /** Renewals that hang together share a trial, or a stall would use up the server's connections. */
    private static final Map<Trial, CompletableFuture<Boolean>> OPEN_TRIALS = new ConcurrentHashMap<>();

    /** A trial can hang too, and a short lease cannot wait as long as a long one. */
    private record Trial(Pool<?> pool, long roundedPatience) {}

    final String node;

    private final JedisPools pools;
    private final Request request;
    private final Duration patience;

    private volatile Deadline trialAt = Deadline.after(Deadline.FOREVER);
    private volatile boolean isAnswered;
    private volatile boolean isConnectionDead;
    /** Only tasks of {@link Driver#dispatch} use it, one at a time. */
    private int trials;

    JedisRenewal(JedisPools pools, Request request, Duration patience) {
        this.pools = pools;
        this.request = request;
        this.patience = patience;
        this.node = pools.nodeOf(request);
    }

    /** The patience counts from here, after the wait for a turn: a second renewal would only lengthen that line. */
    <T> CompletableFuture<T> watch(CompletableFuture<T> reply) {
        trialAt = Deadline.after(patience);
        return reply.whenComplete((answer, failure) -> {
            if (isTimeoutOfReply(Background.unwrap(failure))) {
                Background.THREADS.execute(this::dropDeadConnections);
            } else {
                isAnswered = true;
            }
        });
    }

    /** Whether a new renewal could get past this one. */
    boolean hangs() {
        if (isConnectionDead || !node.equals(pools.nodeOf(request))) {
            return true;
        }
        if (trialAt.hasPassed() && trials < MAX_TRIALS) {
            trials++;
            trialAt = Deadline.after(patience);
            Background.THREADS.execute(this::dropDeadConnections);
        }
        return false;
    }

    private static boolean isTimeoutOfReply(Throwable failure) {
        return failure instanceof UnavailableException outage
                && outage.mayHaveRun()
                && Causes.findAtAnyNode(outage, SocketTimeoutException.class).isPresent();
    }

    private void dropDeadConnections() {
        for (Pool<?> pool : pools.poolsOf(node)) {
            // A pool with waiters has no idle connection, and no room for another renewal.
            if (isConnectionDead || pool.isClosed() || pool.getNumWaiters() > 0) {
                continue;
            }
            var unused = joinTrial(pool).thenAccept(works -> {
                if (works) {
                    dropUnlessAnsweredSoon(pool);
                }
            });
        }
    }

    private CompletableFuture<Boolean> joinTrial(Pool<?> pool) {
        // A program that computes its TTLs has a different one for each lock.
        Trial trial = new Trial(pool, Long.highestOneBit(patience.toSeconds()));
        CompletableFuture<Boolean> result = OPEN_TRIALS.computeIfAbsent(trial, absent -> startTrial(pool));
        return result.whenComplete((works, failure) -> OPEN_TRIALS.remove(trial, result));
    }

    /** The login has the client's timeout, which can be endless. */
    private CompletableFuture<Boolean> startTrial(Pool<?> pool) {
        var result = CompletableFuture.supplyAsync(() -> newConnectionAnswers(pool.getFactory()), Background.THREADS);
        return Background.orTimeout(result, patience);
    }

    private void dropUnlessAnsweredSoon(Pool<?> pool) {
        var unused = Background.after(HEAD_START, () -> {
            if (!isAnswered) {
                pool.clear();
                isConnectionDead = true;
            }
        });
    }

    private <T> boolean newConnectionAnswers(PooledObjectFactory<T> factory) {
        try {
            PooledObject<T> made = factory.makeObject();
            try {
                Object client = made.getObject();
                sendTrial(client instanceof Jedis jedis ? jedis.getConnection() : (Connection) client);
                return true;
            } finally {
                factory.destroyObject(made);
            }
        } catch (Exception noBetter) {
            return false;
        }
    }

    /** A release by an unknown owner changes nothing. Unlike {@code PING}, it waits in a pause of writes, as a renewal does. */
    private void sendTrial(Connection connection) {
        Request release =
                Request.of("LOCK.RELEASE", request.key(), UUID.randomUUID().toString());
        connection.setSoTimeout((int) Math.min(patience.toMillis(), Integer.MAX_VALUE));
        connection.executeCommand(new JedisCommand(release).arguments);
    }
}
