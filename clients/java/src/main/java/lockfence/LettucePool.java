package lockfence;

import io.lettuce.core.AbstractRedisClient;
import io.lettuce.core.RedisChannelHandler;
import io.lettuce.core.RedisClient;
import io.lettuce.core.RedisURI;
import io.lettuce.core.api.StatefulConnection;
import io.lettuce.core.cluster.RedisClusterClient;
import io.lettuce.core.codec.ByteArrayCodec;
import java.io.IOException;
import java.time.Duration;
import java.util.ArrayDeque;
import java.util.ArrayList;
import java.util.Deque;
import java.util.List;
import java.util.Optional;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.Future;
import java.util.function.Consumer;
import java.util.function.Function;
import java.util.function.Supplier;

/**
 * The library's own connections: one that all short requests share, and a few for requests that block or are large.
 * A broken one is replaced, which asks the sentinels again. Lettuce's own reconnect would back off for up to 30 seconds.
 */
final class LettucePool {
    private static final int MAX_BLOCKING = 16;
    private static final Duration IDLE_TIME = Duration.ofSeconds(20);
    private static final Duration REDIAL = Duration.ofSeconds(1);
    /** By then, the requests on a replaced connection have their replies or have timed out. */
    private static final Duration LAST_REPLY = Duration.ofSeconds(4);

    record Link(AbstractRedisClient client, StatefulConnection<byte[], byte[]> connection, long generation) {
        /** A cluster's connection stands for those to all nodes: see {@link #successorOf}. */
        boolean isUsable() {
            return client instanceof RedisClusterClient ? !isClosed(connection) : connection.isOpen();
        }
    }

    final LettuceStartup startup = new LettuceStartup();

    private final Supplier<AbstractRedisClient> clients;
    private final Consumer<Link> onOpen;
    private final Function<Runnable, Future<?>> afterIdleTime;
    private final LettuceSentinels sentinels = new LettuceSentinels(this::follow);
    /** Also those that are borrowed or replaced. The client's shutdown can hang on one that is left open. */
    private final Set<Link> open = ConcurrentHashMap.newKeySet();

    /** The latest is first, so that those which are not needed stay unused. */
    private final Deque<Link> idle = new ArrayDeque<>();

    private volatile CompletableFuture<Link> shared =
            CompletableFuture.failedFuture(new IllegalStateException("not yet open"));
    private CompletableFuture<Link> successor = shared;
    private Deadline redialAt = Deadline.now();
    private Deadline openBlockingAt = Deadline.now();
    /** Rises when the shared connection is replaced. Older connections may lead to a former primary. */
    private long generation;

    /** The primary that a sentinel has announced, until it fails. Another sentinel may still name the former one. */
    private RedisURI announced;

    /** So many idle connections have not been borrowed since the next sweep was scheduled. */
    private int unneeded;

    /** Null unless one is due. */
    private Future<?> nextSweep;

    private int blocking;
    private volatile boolean isClosed;

    LettucePool(Supplier<AbstractRedisClient> clients, Consumer<Link> onOpen) {
        this(clients, onOpen, task -> Background.after(IDLE_TIME, task));
    }

    LettucePool(
            Supplier<AbstractRedisClient> clients, Consumer<Link> onOpen, Function<Runnable, Future<?>> afterIdleTime) {
        this.afterIdleTime = afterIdleTime;
        this.onOpen = onOpen;
        this.clients = clients;
    }

    /** On another thread, because Lettuce's locks must not be taken under the pool's monitor. */
    static CompletableFuture<Void> closeSoon(StatefulConnection<?, ?> connection) {
        return CompletableFuture.completedFuture(connection)
                .thenComposeAsync(
                        open -> isClosed(open) ? CompletableFuture.completedFuture(null) : open.closeAsync(),
                        Background.THREADS);
    }

    static boolean isClosed(StatefulConnection<?, ?> connection) {
        return connection instanceof RedisChannelHandler<?, ?> handler && handler.isClosed();
    }

    /** An open connection needs no monitor, for which a renewal would queue behind a burst of virtual threads. */
    CompletableFuture<Link> shared() {
        CompletableFuture<Link> current = shared;
        Link link = linkOf(current);
        return link != null && !isClosed && link.isUsable() ? current : openShared();
    }

    private synchronized CompletableFuture<Link> openShared() {
        if (isClosed) {
            return CompletableFuture.failedFuture(new IllegalStateException("this Lockfence is closed"));
        }
        Link link = sharedLink();
        if (link != null && link.isUsable()) {
            return shared;
        }
        if (link != null) {
            discardShared(link);
        }
        if (shared.isDone()) {
            shared = new CompletableFuture<>();
            dialShared(shared);
        } else if (redialAt.hasPassed()) {
            dialShared(shared); // the earlier attempt may hang at a former primary
        }
        return shared;
    }

    /** Replaces a cluster's connection that has lost a node. Until then, it goes on serving the other nodes. */
    synchronized CompletableFuture<Link> successorOf(Link link) {
        if (isClosed || !link.equals(sharedLink())) {
            return shared();
        }
        if (successor.isDone()) {
            successor = new CompletableFuture<>();
            dialShared(successor);
        } else if (redialAt.hasPassed()) {
            dialShared(successor);
        }
        return successor;
    }

    /** The connections for requests that block have the old map of slots. */
    synchronized void discardBlocking() {
        generation++;
    }

    synchronized void discardShared(Link link) {
        if (link.equals(sharedLink())) {
            shared = CompletableFuture.failedFuture(new IllegalStateException("discarded"));
            generation++;
            announced = null;
            close(link);
        }
    }

    /** Never waits. If no connection is idle, it opens one for the next time. */
    synchronized Optional<Link> borrow() {
        Optional<Link> link = takeIdle();
        if (link.isEmpty() && !isClosed && blocking < MAX_BLOCKING && openBlockingAt.hasPassed()) {
            blocking++;
            openBlockingAt = Deadline.after(REDIAL);
            var unused = dial().whenComplete((fresh, failure) -> opened(fresh));
        }
        return link;
    }

    /** For a request that waits for a connection of its own. The caller limits how many it borrows. */
    synchronized CompletableFuture<Link> borrowOrOpen(Duration timeout) {
        Optional<Link> link = takeIdle();
        if (link.isPresent() || isClosed) {
            return link.map(CompletableFuture::completedFuture).orElseGet(this::shared);
        }
        blocking++;
        CompletableFuture<Link> result = new CompletableFuture<>();
        var unused = dial().whenComplete((fresh, failure) -> {
            if (failure != null) {
                result.completeExceptionally(Background.unwrap(failure));
                opened(null);
            } else if (!result.complete(fresh)) {
                opened(fresh);
            }
        });
        return Background.orTimeout(result, timeout);
    }

    private Optional<Link> takeIdle() {
        for (Link link = idle.poll(); link != null; link = idle.poll()) {
            unneeded = Math.min(unneeded, idle.size());
            if (link.isUsable() && link.generation == generation) {
                return Optional.of(link);
            }
            giveBack(link, false);
        }
        return Optional.empty();
    }

    synchronized void giveBack(Link link, boolean isSound) {
        if (isSound && !isClosed) {
            idle.push(link);
            scheduleSweep();
        } else {
            blocking--;
            close(link);
        }
    }

    synchronized CompletableFuture<Void> close() {
        isClosed = true;
        if (nextSweep != null) {
            nextSweep.cancel(false);
        }
        List<CompletableFuture<Void>> closing = new ArrayList<>(sentinels.close());
        closing.add(closeAll());
        return CompletableFuture.allOf(closing.toArray(CompletableFuture<?>[]::new));
    }

    /** Closes all connections to the servers. */
    synchronized CompletableFuture<Void> disconnect() {
        shared = CompletableFuture.failedFuture(new IllegalStateException("disconnected"));
        generation++;
        return closeAll();
    }

    private CompletableFuture<Void> closeAll() {
        blocking -= idle.size();
        idle.clear();
        return CompletableFuture.allOf(open.stream().map(this::closeAndForget).toArray(CompletableFuture<?>[]::new));
    }

    private void scheduleSweep() {
        if (nextSweep == null && idle.size() > 1) {
            unneeded = idle.size();
            nextSweep = afterIdleTime.apply(this::sweep);
        }
    }

    /** Closes the connections that a burst of waits has left behind. One stays, so that the next wait need not poll. */
    private synchronized void sweep() {
        for (; unneeded > 0 && idle.size() > 1; unneeded--) {
            giveBack(idle.removeLast(), false);
        }
        nextSweep = null;
        scheduleSweep();
    }

    private void close(Link link) {
        var unused = closeAndForget(link);
    }

    private CompletableFuture<Void> closeAndForget(Link link) {
        return closeSoon(link.connection).whenComplete((closed, failure) -> open.remove(link));
    }

    private synchronized void follow(RedisURI primary) {
        if (!primary.equals(announced)) {
            Optional.ofNullable(sharedLink()).ifPresent(this::discardShared);
            generation++;
            announced = primary;
        }
    }

    /** Null while none is open. */
    Link sharedLink() {
        Link link = linkOf(shared);
        if (link != null) {
            return link;
        }
        synchronized (this) { // settle may be replacing it
            return linkOf(shared);
        }
    }

    private static Link linkOf(CompletableFuture<Link> dialed) {
        return dialed.isDone() && !dialed.isCompletedExceptionally() ? dialed.join() : null;
    }

    private synchronized void opened(Link link) {
        if (link == null) {
            blocking--;
        } else {
            openBlockingAt = Deadline.now();
            giveBack(link, true);
        }
    }

    private void dialShared(CompletableFuture<Link> result) {
        redialAt = Deadline.after(REDIAL);
        long born = generation;
        var unused = dial().whenCompleteAsync(
                        (link, failure) -> {
                            if (!settle(result, born, link, failure) && link != null) {
                                close(link);
                            }
                        },
                        Background.THREADS);
    }

    /** Completes the future under the monitor, so that no failover comes between the check and the use of a link. */
    private synchronized boolean settle(CompletableFuture<Link> result, long born, Link link, Throwable failure) {
        if (result.isDone()) {
            return false;
        }
        if (isClosed || born != generation) {
            result.completeExceptionally(new IOException("the primary has changed, or this Lockfence is closed"));
            return false;
        }
        if (failure != null) {
            announced = null;
            result.completeExceptionally(Background.unwrap(failure));
            return false;
        }
        Link replaced = sharedLink();
        if (replaced != null) {
            var unused = Background.after(LAST_REPLY, () -> close(replaced));
            shared = result;
            generation++;
        }
        return result.complete(link);
    }

    private CompletableFuture<Link> dial() {
        long born = generation;
        RedisURI primary = announced;
        return CompletableFuture.supplyAsync(
                () -> {
                    Link link = startup.watch(() -> {
                        AbstractRedisClient client = clients.get();
                        return new Link(client, connect(client, primary), born);
                    });
                    onOpen.accept(link);
                    open.add(link);
                    return link;
                },
                Background.THREADS);
    }

    private StatefulConnection<byte[], byte[]> connect(AbstractRedisClient client, RedisURI primary) {
        if (client instanceof RedisClient single) {
            sentinels.watch(single);
            return primary == null
                    ? single.connect(ByteArrayCodec.INSTANCE)
                    : single.connect(ByteArrayCodec.INSTANCE, primary);
        }
        startup.allowForCluster();
        return ((RedisClusterClient) client).connect(ByteArrayCodec.INSTANCE);
    }
}
