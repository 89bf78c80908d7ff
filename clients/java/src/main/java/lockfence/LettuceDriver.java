package lockfence;

import io.lettuce.core.AbstractRedisClient;
import io.lettuce.core.cluster.RedisClusterClient;
import java.time.Duration;
import java.util.Optional;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;
import java.util.function.Supplier;
import lockfence.LettucePool.Link;

/** Requests through Lettuce. They have their own timeout: Lettuce's minute would outlast most leases. */
final class LettuceDriver implements Driver {
    private static final Duration TIMEOUT = Duration.ofSeconds(2);
    private static final Duration BLOCKING_TIMEOUT = TIMEOUT.plusSeconds(1);
    /** The first connection also starts Netty, which is slow on a small machine. */
    private static final Duration FIRST_CONNECT_TIMEOUT = Duration.ofSeconds(15);

    private static final int MAX_ASKING = 32;

    private final LettucePool pool;
    private final Turnstile asking = new Turnstile(MAX_ASKING);
    private final SlotRefresh slots = new SlotRefresh();

    LettuceDriver(Supplier<AbstractRedisClient> clients) {
        this.pool = new LettucePool(clients);
    }

    @Override
    public Object call(Request request) {
        CompletableFuture<Link> link = pool.shared();
        if (!link.isDone()) {
            connectDeadline().awaitUninterruptibly(link);
        }
        return exchange(request, link);
    }

    @Override
    public Object write(Request request) {
        return call(request);
    }

    @Override
    public Object ask(Request request) throws InterruptedException {
        CompletableFuture<Link> link = pool.shared();
        if (!link.isDone()) {
            connectDeadline().await(link);
        }
        return link.isDone() && !link.isCompletedExceptionally()
                ? asking.pass(() -> call(request))
                : exchange(request, link);
    }

    @Override
    public CompletableFuture<Object> send(Request request) {
        LettuceCommand command = new LettuceCommand(request);
        var unused = pool.shared()
                .copy()
                .orTimeout(TIMEOUT.toMillis(), TimeUnit.MILLISECONDS)
                .whenCompleteAsync(
                        (link, failure) -> {
                            if (failure != null) {
                                command.fail(Background.unwrap(failure));
                            } else {
                                dispatch(link, command);
                                abandonAfter(TIMEOUT, link, command);
                            }
                        },
                        Background.THREADS);
        // No monitor of the library is held in a call of Lettuce, and Lettuce's threads wait for none of a lease.
        return command.reply.whenCompleteAsync((reply, failure) -> {}, Background.THREADS);
    }

    @Override
    public Optional<CompletableFuture<Object>> block(Request request) {
        return pool.borrow().map(link -> {
            LettuceCommand command = new LettuceCommand(request);
            dispatch(link, command);
            abandonAfter(BLOCKING_TIMEOUT, link, command);
            return command.reply.whenComplete((reply, failure) -> pool.giveBack(link, failure == null));
        });
    }

    /** The name is lettuce-nioEventLoop-…, or that of another transport of Netty. */
    @Override
    public boolean isOnEventLoop() {
        String thread = Thread.currentThread().getName();
        return thread.startsWith("lettuce-") && thread.contains("EventLoop");
    }

    @Override
    public void close() {
        // The client's shutdown may be next, and Lettuce warns of a connection that both close.
        Deadline.after(TIMEOUT).awaitUninterruptibly(pool.close());
    }

    private Deadline connectDeadline() {
        return Deadline.after(pool.hasConnected() ? TIMEOUT : FIRST_CONNECT_TIMEOUT);
    }

    /** The caller's thread keeps the time, so a request needs no timer. */
    private Object exchange(Request request, CompletableFuture<Link> connecting) {
        LettuceCommand command = new LettuceCommand(request);
        if (!connecting.isDone()) {
            command.giveUp(new TimeoutException("no connection in time"));
        } else if (connecting.isCompletedExceptionally()) {
            command.fail(connecting
                    .handle((link, failure) -> Background.unwrap(failure))
                    .join());
        } else {
            dispatch(connecting.join(), command);
            if (!Deadline.after(TIMEOUT).awaitUninterruptibly(command.reply)) {
                abandon(connecting.join(), command);
            }
        }
        return Background.join(command.reply);
    }

    private void dispatch(Link link, LettuceCommand command) {
        var unused = command.reply.whenComplete((reply, failure) -> {
            if (ServerErrors.hasCode(failure, "READONLY") || ServerErrors.hasCode(failure, "CLUSTERDOWN")) {
                Background.THREADS.execute(() -> lookForPrimary(link));
            }
        });
        try {
            link.connection().dispatch(command);
        } catch (RuntimeException refused) {
            command.fail(refused);
        }
    }

    private void abandonAfter(Duration timeout, Link link, LettuceCommand command) {
        var unused = command.reply
                .copy()
                .orTimeout(timeout.toMillis(), TimeUnit.MILLISECONDS)
                .whenComplete((reply, failure) -> {
                    if (failure instanceof TimeoutException) {
                        Background.THREADS.execute(() -> abandon(link, command));
                    }
                });
    }

    /** The socket is reset first, so that nothing that follows the failure can be overtaken by this command. */
    private void abandon(Link link, LettuceCommand command) {
        command.holdBack();
        try {
            Deadline.after(TIMEOUT).awaitUninterruptibly(LettuceInternals.resetSocketOf(command, link.client()));
        } finally {
            command.giveUp(new TimeoutException("no reply in time"));
        }
        lookForPrimary(link);
    }

    private void lookForPrimary(Link link) {
        if (link.client() instanceof RedisClusterClient cluster) {
            slots.request(cluster::refreshPartitions);
        } else {
            pool.discardShared(link);
        }
    }
}
