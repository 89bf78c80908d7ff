package lockfence;

import static java.util.concurrent.TimeUnit.MILLISECONDS;

import io.lettuce.core.AbstractRedisClient;
import io.lettuce.core.TimeoutOptions;
import io.lettuce.core.cluster.RedisClusterClient;
import java.time.Duration;
import java.util.Optional;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Executor;
import java.util.concurrent.TimeoutException;
import java.util.function.Function;
import java.util.function.Supplier;
import lockfence.LettucePool.Link;
import lockfence.LettuceSlots.Node;

/** Requests through Lettuce. They have their own timeout: Lettuce's minute would outlast most leases. */
final class LettuceDriver implements Driver {
    private static final Duration TIMEOUT = Duration.ofSeconds(2);
    private static final Duration BLOCKING_TIMEOUT = TIMEOUT.plusSeconds(1);
    /** The first connection also starts Netty, which is slow on a small machine. */
    private static final Duration FIRST_CONNECT_TIMEOUT = Duration.ofSeconds(15);

    private static final int MAX_ASKING = 32;
    /** A server that waits for replicas answers a connection's renewals one by one. The last must not time out. */
    private static final int MAX_RENEWING = 128;

    private final LettuceSlots slots = new LettuceSlots();
    private final LettucePool pool;
    private final Turnstile asking = new Turnstile(MAX_ASKING);
    private final Turnstile renewing = new Turnstile(MAX_RENEWING);
    /** No monitor of the library is held in a call of Lettuce, and Lettuce's threads wait for none of a lease. */
    private final Executor courier = Background.oneThread("lockfence-courier");

    /** Null until a request has found its server. */
    private volatile AbstractRedisClient connected;

    /** A request's primary, and the shared connection once it reaches that primary. */
    private record Route(CompletableFuture<Node> node, CompletableFuture<Link> link) {}

    LettuceDriver(Supplier<AbstractRedisClient> clients) {
        this.pool = new LettucePool(clients, slots::opened);
    }

    @Override
    public Object call(Request request) {
        return deliver(request, awaitRoute(request), true);
    }

    @Override
    public Object write(Request request) {
        return deliver(request, awaitRoute(request), false);
    }

    @Override
    public Object ask(Request request, Optional<Deadline> waitEnds) throws InterruptedException {
        Route route = route(request);
        return connectDeadline().await(route.link) && !route.link.isCompletedExceptionally()
                ? asking.pass(route.node.join(), waitEnds, () -> call(request))
                : deliver(request, route, true);
    }

    @Override
    public CompletableFuture<Object> send(Request request) {
        return request.isCheck()
                ? start(request)
                : renewing.passLater(LettuceSlots.primaryOf(pool.sharedLink(), request.key()), () -> start(request));
    }

    @Override
    public Optional<CompletableFuture<Object>> block(Request request, long maxWaitMs) {
        Link shared = pool.sharedLink();
        long waitMs = shared == null ? 0 : Math.min(maxWaitMs, Driver.longestWaitMs(clientTimeoutMs(shared, request)));
        if (waitMs == 0) {
            return Optional.empty();
        }
        return pool.borrow().map(link -> {
            LettuceCommand command = new LettuceCommand(request.with("WAIT", waitMs));
            abandonAfter(BLOCKING_TIMEOUT, link, command);
            return dispatch(CompletableFuture.completedFuture(link), command, request)
                    .whenComplete((reply, failure) -> pool.giveBack(link, failure == null));
        });
    }

    /** The name is lettuce-nioEventLoop-…, or that of another transport of Netty. */
    @Override
    public boolean isOnEventLoop() {
        String thread = Thread.currentThread().getName();
        return (thread.startsWith("lettuce-") && thread.contains("EventLoop"))
                || (connected != null && LettuceInternals.servesSocketOnThisThread(connected));
    }

    @Override
    public void close() {
        // The client's shutdown may be next, and Lettuce warns of a connection that both close.
        Deadline.after(TIMEOUT).awaitUninterruptibly(pool.close());
    }

    private Deadline connectDeadline() {
        return Deadline.after(connected == null ? FIRST_CONNECT_TIMEOUT : TIMEOUT);
    }

    /** 0 or less if there is none. */
    private static long clientTimeoutMs(Link link, Request request) {
        TimeoutOptions options = link.connection().getOptions().getTimeoutOptions();
        if (!options.isTimeoutCommands()) {
            return 0;
        }
        return options.isApplyConnectionTimeout()
                ? link.connection().getTimeout().toMillis()
                : options.getSource()
                        .getTimeUnit()
                        .toMillis(options.getSource().getTimeout(new LettuceCommand(request)));
    }

    private Route awaitRoute(Request request) {
        Route route = route(request);
        connectDeadline().awaitUninterruptibly(route.link);
        return route;
    }

    private Route route(Request request) {
        CompletableFuture<Node> primary = new CompletableFuture<>();
        return new Route(primary, then(pool.shared(), link -> {
            Node node = LettuceSlots.primaryOf(link, request.key());
            primary.complete(node);
            if (node.equals(Node.UNKNOWN)) {
                return CompletableFuture.completedFuture(link);
            }
            return then(
                    LettuceSlots.connect(link, node),
                    found -> found.isOpen() ? CompletableFuture.completedFuture(link) : reconnect(link, node));
        }));
    }

    private CompletableFuture<Link> reconnect(Link broken, Node node) {
        return then(
                pool.successorOf(broken),
                link -> LettuceSlots.connect(link, node).thenApply(found -> link));
    }

    /** Never runs the next step on the thread that completes the first. */
    private <T, U> CompletableFuture<U> then(CompletableFuture<T> first, Function<T, CompletableFuture<U>> next) {
        return first.isDone() ? first.thenCompose(next) : first.thenComposeAsync(next, courier);
    }

    /** An idle client learns of a new primary only from a failure. The request then gets a second attempt there. */
    private Object deliver(Request request, Route route, boolean mayRunTwice) {
        try {
            return exchange(request, route.link);
        } catch (UnavailableException failure) {
            if ((failure.mayHaveRun() && !mayRunTwice) || !findsNewPrimary(request, route, failure)) {
                throw failure;
            }
            Attempts attempts = new Attempts(request);
            attempts.failed(failure);
            try {
                return attempts.replied(exchange(request, awaitRoute(request).link));
            } catch (UnavailableException second) {
                throw attempts.failed(second);
            }
        }
    }

    private boolean findsNewPrimary(Request request, Route route, UnavailableException failure) {
        Node asked = route.node.getNow(Node.UNKNOWN);
        if (!asked.equals(Node.UNKNOWN)) {
            return SlotRefresh.isNeededAfter(failure)
                    && slots.shows(() -> !asked.equals(LettuceSlots.primaryOf(pool.sharedLink(), request.key())));
        }
        // READONLY, also for another request, and a sentinel make the pool replace its connection.
        return !route.link.isCompletedExceptionally()
                && !(failure.getCause() instanceof TimeoutException)
                && !route.link.join().equals(pool.sharedLink());
    }

    /** The caller's thread keeps the time, so a request needs no timer. */
    private Object exchange(Request request, CompletableFuture<Link> route) {
        LettuceCommand command = new LettuceCommand(request);
        if (!route.isDone()) {
            route.completeExceptionally(new TimeoutException("no connection in time"));
        }
        CompletableFuture<Object> reply = dispatch(route, command, request);
        if (!Deadline.after(TIMEOUT).awaitUninterruptibly(reply)) {
            abandon(route.join(), command);
        }
        return Background.join(reply);
    }

    private CompletableFuture<Object> start(Request request) {
        LettuceCommand command = new LettuceCommand(request);
        courier.execute(() -> {
            CompletableFuture<Link> route = route(request).link.orTimeout(TIMEOUT.toMillis(), MILLISECONDS);
            var unused = route.whenCompleteAsync(
                    (link, failure) -> {
                        var unusedReply = dispatch(route, command, request);
                        abandonAfter(TIMEOUT, link, command);
                    },
                    courier);
        });
        return command.reply.whenCompleteAsync((reply, failure) -> {}, courier);
    }

    /** The route is done. The result is the command's reply, after a failure has begun the search for a new primary. */
    private CompletableFuture<Object> dispatch(CompletableFuture<Link> route, LettuceCommand command, Request request) {
        CompletableFuture<Object> reply = command.reply.whenComplete((result, failure) -> {
            if (ServerErrors.hasCode(failure, "READONLY")) {
                pool.discardShared(route.join());
            } else if (SlotRefresh.isNeededAfter(failure)) {
                lookForPrimary(request);
            }
        });
        try {
            connected = route.join().client();
            route.join().connection().dispatch(command);
        } catch (RuntimeException refused) {
            command.fail(Background.unwrap(refused));
        }
        return reply;
    }

    private void abandonAfter(Duration timeout, Link link, LettuceCommand command) {
        var unused = command.reply
                .handle((reply, failure) -> false)
                .completeOnTimeout(true, timeout.toMillis(), MILLISECONDS)
                .thenAccept(isLate -> {
                    if (isLate) {
                        abandon(link, command);
                    }
                });
    }

    /** The socket is reset first, so that nothing that follows the failure can be overtaken by this command. */
    private void abandon(Link link, LettuceCommand command) {
        command.holdBack();
        var unused = CompletableFuture.completedFuture(link.client())
                .thenCompose(client -> LettuceInternals.resetSocketOf(command, client))
                .orTimeout(TIMEOUT.toMillis(), MILLISECONDS)
                .whenComplete((reset, failure) -> {
                    if (!(link.client() instanceof RedisClusterClient)) {
                        pool.discardShared(link);
                    }
                    command.giveUp(new TimeoutException("no reply in time"));
                });
    }

    private void lookForPrimary(Request request) {
        Link link = pool.sharedLink();
        if (link != null && link.client() instanceof RedisClusterClient) {
            slots.lookForPrimary(link, request.key(), () -> {
                pool.discardBlocking();
                return pool.sharedLink();
            });
        }
    }
}
