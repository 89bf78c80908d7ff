package lockfence;

import io.lettuce.core.AbstractRedisClient;
import io.lettuce.core.RedisConnectionStateListener;
import io.lettuce.core.TimeoutOptions;
import io.lettuce.core.api.StatefulConnection;
import io.lettuce.core.cluster.RedisClusterClient;
import io.lettuce.core.cluster.SlotHash;
import java.time.Duration;
import java.util.List;
import java.util.Optional;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.ConcurrentMap;
import java.util.concurrent.Executor;
import java.util.concurrent.TimeoutException;
import java.util.function.BiConsumer;
import java.util.function.Function;
import java.util.function.Supplier;
import lockfence.LettucePool.Link;
import lockfence.LettuceSlots.Node;

/** Requests through Lettuce. They have their own timeout: Lettuce's minute would outlast most leases. */
final class LettuceDriver implements Driver {
    private static final Duration TIMEOUT = Duration.ofSeconds(2);
    private static final Duration HALF_TIMEOUT = TIMEOUT.dividedBy(2);
    private static final Duration BLOCKING_TIMEOUT = TIMEOUT.plusSeconds(1);

    /** A longer request gets a connection of its own, and the client's timeout. The kernel hides an upload's progress. */
    private static final int MAX_SHARED_BYTES = 64 << 10;

    private static final int MAX_UPLOADING = 16;

    // A server that waits for replicas answers a connection's requests one by one, unless they are deferred. These
    // limits keep the rest of a crowd in the library, where it delays no request of another kind.
    private static final int MAX_ASKING = 128;
    private static final int MAX_WRITING = 256;
    private static final int MAX_RENEWING = 128;
    private static final int MAX_RELEASING = 128;
    /** A shorter {@code requestQueueSize} may not have room for batches beside all other requests. */
    private static final int MIN_QUEUE_FOR_BATCHES = 1000;
    /** Behind a longer line, a group could miss its deadline, or its leases could end before their release. */
    private static final int MAX_LINE_OF_BATCHES = 4 * Batch.MAX_SIZE;

    private final LettuceSlots slots = new LettuceSlots();
    private final LettucePool pool;
    private final Turnstile asking = new Turnstile(MAX_ASKING);
    private final Turnstile writing = new Turnstile(MAX_WRITING);
    private final Turnstile renewing = new Turnstile(MAX_RENEWING);
    private final Turnstile releasing = new Turnstile(MAX_RELEASING);
    private final Turnstile uploading = new Turnstile(MAX_UPLOADING);
    private final Turnstile takingBatches = new Turnstile(Batch.MAX_SIZE);
    private final Turnstile releasingBatches = new Turnstile(Batch.MAX_SIZE);
    private final SpareKeys spareKeys = new SpareKeys(this::routeAndDeliver, SlotHash::getSlot);
    private final Receipts receipts = new Receipts(this::confirm, SlotHash::getSlot);
    private final ConcurrentMap<Node, LettucePrimary> primaries = new ConcurrentHashMap<>();
    /**
     * Sends the requests of the background, and passes on their replies. A lease sends under its monitor, and takes that
     * monitor for the reply. If either step ran inside of Lettuce, that monitor and Lettuce's locks could deadlock.
     */
    private final Executor courier = Background.oneThread("lockfence-courier");

    /** Null until a request has found its server. */
    private volatile AbstractRedisClient connected;

    /** A request's primary, and the shared connection once it reaches that primary. */
    private record Route(CompletableFuture<Node> node, CompletableFuture<Link> link) {}

    private interface Wait<E extends Exception> {
        void until(Deadline end, CompletableFuture<?> future) throws E;
    }

    LettuceDriver(Supplier<AbstractRedisClient> clients) {
        Versions.require("Lettuce 6.3", () -> {
            BiConsumer<StatefulConnection<?, ?>, RedisConnectionStateListener> unused = StatefulConnection::addListener;
        });
        this.pool = new LettucePool(clients, slots::opened);
    }

    @Override
    public Object call(Request request) {
        if (request.isConfirmation()) {
            return primaryAt(nodeOf(request)).deferral.awaitConfirmation(request);
        }
        return request.isDeferrable()
                ? writing.passUninterruptibly(nodeOf(request), () -> routeAndDeliver(request))
                : routeAndDeliver(request);
    }

    @Override
    public Object write(Request request) {
        return (isLarge(request) ? uploading : writing)
                .passUninterruptibly(nodeOf(request), () -> deliver(request, awaitRoute(request), false));
    }

    @Override
    public Object ask(Request request, Optional<Deadline> waitEnds, Runnable onTurn) throws InterruptedException {
        Route route = route(request);
        if (!awaitConnection(route, Deadline::await) || route.link.isCompletedExceptionally()) {
            onTurn.run();
            return deliver(request, route, true);
        }
        return asking.pass(route.node.join(), waitEnds, () -> {
            onTurn.run();
            return routeAndDeliver(request);
        });
    }

    @Override
    public CompletableFuture<Object> send(Request request) {
        return request.isCheck()
                ? start(request)
                : (request.isRelease() ? releasing : renewing).passLater(nodeOf(request), () -> start(request));
    }

    /** If requests cannot be deferred, a renewal behind a batch waits for the replicas once for each lock of that batch. */
    @Override
    public boolean canPipeline() {
        Link shared = pool.sharedLink();
        return shared != null
                && shared.connection().getOptions().getRequestQueueSize() >= MIN_QUEUE_FOR_BATCHES
                && !receipts.isForbidden()
                && !takingBatches.hasLineLongerThan(MAX_LINE_OF_BATCHES)
                && !releasingBatches.hasLineLongerThan(MAX_LINE_OF_BATCHES)
                && primaries.values().stream().allMatch(LettucePrimary::acceptsBatches);
    }

    @Override
    public boolean canMultiplex() {
        return canPipeline();
    }

    @Override
    public List<CompletableFuture<Object>> pipeline(List<Request> requests) {
        List<CompletableFuture<Object>> replies = requests.stream()
                .map(request -> (request.isRelease() ? releasingBatches : takingBatches)
                        .passLater(nodeOf(request), () -> start(request)))
                .toList();
        replies.forEach(Deadline.after(Deadline.FOREVER)::awaitUninterruptibly);
        return replies;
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
            abandonAfter(BLOCKING_TIMEOUT, () -> Duration.ZERO, link, command);
            return dispatch(CompletableFuture.completedFuture(link), command, request)
                    .whenComplete((reply, failure) -> pool.giveBack(
                            link, failure == null || ServerErrors.hasCode(Background.unwrap(failure), "UNCONFIRMED")));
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
    public boolean isCluster() {
        return connected instanceof RedisClusterClient;
    }

    @Override
    public void close() {
        // The client's shutdown may be next, and Lettuce warns of a connection that both close.
        Deadline.after(TIMEOUT).awaitUninterruptibly(pool.close());
    }

    /** As {@link #close}, but the next request connects again. */
    void disconnect() {
        Deadline.after(TIMEOUT).awaitUninterruptibly(pool.disconnect());
    }

    /** Says whether the route is done. */
    private <E extends Exception> boolean awaitConnection(Route route, Wait<E> wait) throws E {
        Deadline began = Deadline.now();
        boolean isFirst = connected == null;
        while (!route.link.isDone()) {
            Deadline end = isFirst ? pool.startup.endOfWait(began) : began.plus(TIMEOUT);
            if (end.hasPassed()) {
                return false;
            }
            wait.until(end, route.link);
        }
        return true;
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

    private Node nodeOf(Request request) {
        return LettuceSlots.primaryOf(pool.sharedLink(), request.key());
    }

    private LettucePrimary primaryAt(Node node) {
        return primaries.computeIfAbsent(node, key -> new LettucePrimary(new Deferral(receipts)));
    }

    private LettucePrimary primaryOf(Route route) {
        return primaryAt(route.node.getNow(Node.UNKNOWN));
    }

    private Route awaitRoute(Request request) {
        Route route = route(request);
        awaitConnection(route, Deadline::awaitUninterruptibly);
        return route;
    }

    private Route route(Request request) {
        CompletableFuture<Node> primary = new CompletableFuture<>();
        return new Route(primary, then(pool.shared(), link -> {
            Node node = LettuceSlots.primaryOf(link, request.key());
            primary.complete(node);
            if (node.equals(Node.UNKNOWN)) {
                return reached(link, node, link.connection());
            }
            return then(
                    LettuceSlots.connect(link, node),
                    found -> found.isOpen() ? reached(link, node, found) : reconnect(link, node));
        }));
    }

    private CompletableFuture<Link> reconnect(Link broken, Node node) {
        return then(
                pool.successorOf(broken),
                link -> LettuceSlots.connect(link, node).thenCompose(found -> reached(link, node, found)));
    }

    private CompletableFuture<Link> reached(Link link, Node node, StatefulConnection<?, ?> connection) {
        primaryAt(node).isReachedBy(connection);
        return CompletableFuture.completedFuture(link);
    }

    /** Never runs the next step on the thread that completes the first. */
    private <T, U> CompletableFuture<U> then(CompletableFuture<T> first, Function<T, CompletableFuture<U>> next) {
        return first.isDone() ? first.thenCompose(next) : first.thenComposeAsync(next, courier);
    }

    private Object confirm(Request request) {
        return isCluster() ? spareKeys.confirm(request) : routeAndDeliver(request);
    }

    private Object routeAndDeliver(Request request) {
        return deliver(request, awaitRoute(request), true);
    }

    /** An idle client learns of a new primary only from a failure. The request then gets a second attempt there. */
    private Object deliver(Request request, Route route, boolean mayRunTwice) {
        try {
            return exchange(request, route);
        } catch (UnavailableException failure) {
            if ((failure.mayHaveRun() && !mayRunTwice) || !findsNewPrimary(request, route, failure)) {
                throw failure;
            }
            RepeatedRequest repeated = new RepeatedRequest(request);
            repeated.failed(failure);
            try {
                return repeated.replied(exchange(request, awaitRoute(request)));
            } catch (UnavailableException second) {
                throw repeated.failed(second);
            }
        }
    }

    private boolean findsNewPrimary(Request request, Route route, UnavailableException failure) {
        Node asked = route.node.getNow(Node.UNKNOWN);
        if (!asked.equals(Node.UNKNOWN)) {
            return SlotRefresh.isNeededAfter(failure) && slots.shows(() -> !asked.equals(nodeOf(request)));
        }
        // READONLY, also for another request, and a sentinel make the pool replace its connection.
        return !route.link.isCompletedExceptionally()
                && !UnavailableException.isOfSilence(failure)
                && !route.link.join().equals(pool.sharedLink());
    }

    private Object exchange(Request request, Route route) {
        if (!route.link.isDone()) {
            route.link.completeExceptionally(new TimeoutException("no connection in time"));
        }
        // A confirmation that comes here is the one that Receipts sends for many open requests.
        if (route.link.isCompletedExceptionally() || request.isConfirmation() || request.equals(SpareKeys.READ_SLOTS)) {
            LettuceCommand command = new LettuceCommand(request);
            Object reply = Background.join(transmitAndWait(request, command, route));
            if (request.isConfirmation()) {
                command.sentAt().ifPresent(sent -> receipts.noteReply(request, sent, reply));
            }
            return reply;
        }
        Deferral.Transmitter transmitter =
                (form, onReply) -> transmitAndWait(request, commandOf(request, form, onReply), route);
        Optional<Link> own = isLarge(request) ? borrowForUpload() : Optional.empty();
        return own.isPresent()
                ? upload(request, own.get(), route)
                : Background.join(primaryOf(route).deferral.send(request, transmitter));
    }

    private static LettuceCommand commandOf(Request request, Form form, Runnable onReply) {
        LettuceCommand command = new LettuceCommand(request, form);
        var unused = command.reply.thenRun(onReply);
        return command;
    }

    private static boolean isLarge(Request request) {
        long bytes = 0;
        for (byte[] argument : request.arguments()) {
            bytes += argument.length;
        }
        return bytes > MAX_SHARED_BYTES;
    }

    /** Empty if none opens. Lettuce connects through a sentinel or any node, which can hang while the primary is healthy. */
    private Optional<Link> borrowForUpload() {
        CompletableFuture<Link> link = pool.borrowOrOpen(TIMEOUT);
        Deadline.after(Deadline.FOREVER).awaitUninterruptibly(link);
        return link.isCompletedExceptionally() ? Optional.empty() : Optional.of(link.join());
    }

    /** On the shared connection, renewals would time out behind this request, and reset its socket. */
    private Object upload(Request request, Link link, Route route) {
        LettuceCommand command = new LettuceCommand(request);
        CompletableFuture<Object> reply = dispatch(CompletableFuture.completedFuture(link), command, request);
        Deadline clientGivesUp = Deadline.after(patienceOf(link, request));
        if (!Deadline.after(TIMEOUT).awaitUninterruptibly(reply)
                && (command.sentAt().isEmpty() || !clientGivesUp.awaitUninterruptibly(reply))) {
            abandon(link, command);
        }
        Deadline.after(Deadline.FOREVER).awaitUninterruptibly(reply);
        Throwable failure = Background.failureOf(reply);
        pool.giveBack(link, !UnavailableException.isOfConnection(failure));
        if (ServerErrors.hasCode(failure, "READONLY")) {
            pool.discardShared(route.link.join());
        }
        return Background.join(reply);
    }

    /** As long as the application's own command would wait. */
    private static Duration patienceOf(Link link, Request request) {
        long timeoutMs = clientTimeoutMs(link, request);
        Duration timeout =
                timeoutMs > 0 ? Duration.ofMillis(timeoutMs) : link.connection().getTimeout();
        return timeout.isZero() ? Deadline.FOREVER : timeout;
    }

    private CompletableFuture<Object> start(Request request) {
        return CompletableFuture.supplyAsync(() -> route(request), courier)
                .thenCompose(route -> Background.orTimeout(route.link, TIMEOUT).handle((link, failure) -> route))
                .thenComposeAsync(route -> start(request, route), courier);
    }

    /** The route is done. */
    private CompletableFuture<Object> start(Request request, Route route) {
        if (route.link.isCompletedExceptionally()) {
            return transmit(request, new LettuceCommand(request), route);
        }
        return primaryOf(route)
                .deferral
                .send(request, (form, onReply) -> transmit(request, commandOf(request, form, onReply), route));
    }

    /** The caller's thread keeps the time, so a request needs no timer. */
    private CompletableFuture<Object> transmitAndWait(Request request, LettuceCommand command, Route route) {
        LettucePrimary primary = primaryOf(route);
        primary.watch(command);
        CompletableFuture<Object> reply = dispatch(route.link, command, request);
        if (!Deadline.after(HALF_TIMEOUT).awaitUninterruptibly(reply)) {
            LettuceInternals.watchReplyOf(command, route.link.join().client(), () -> primary.noteProgress(command));
        }
        Duration timeLeft = HALF_TIMEOUT;
        while (!timeLeft.isZero() && !Deadline.after(timeLeft).awaitUninterruptibly(reply)) {
            timeLeft = primary.timeLeft(command, TIMEOUT);
        }
        if (timeLeft.isZero() && !command.reply.isDone()) {
            abandon(route.link.join(), command);
        }
        // What follows the reply then runs on this thread, and not on one of Lettuce.
        Deadline.after(Deadline.FOREVER).awaitUninterruptibly(reply);
        return reply;
    }

    private CompletableFuture<Object> transmit(Request request, LettuceCommand command, Route route) {
        LettucePrimary primary = primaryOf(route);
        primary.watch(command);
        CompletableFuture<Object> reply = dispatch(route.link, command, request);
        if (!reply.isDone()) {
            abandonAfter(TIMEOUT, () -> primary.timeLeft(command, TIMEOUT), route.link.join(), command);
        }
        return reply.whenCompleteAsync((result, failure) -> {}, courier);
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

    /** At the end of the timeout, {@code extension} says how much longer the command may take. */
    private void abandonAfter(Duration timeout, Supplier<Duration> extension, Link link, LettuceCommand command) {
        Background.ifLate(command.reply, timeout, () -> {
            Duration timeLeft = extension.get();
            if (!timeLeft.isZero()) {
                abandonAfter(timeLeft, extension, link, command);
            } else if (!command.reply.isDone()) {
                abandon(link, command);
            }
        });
    }

    /** The socket is reset first, so that nothing that follows the failure can be overtaken by this command. */
    private void abandon(Link link, LettuceCommand command) {
        command.holdBack();
        CompletableFuture<Void> resetting = CompletableFuture.completedFuture(link.client())
                .thenCompose(client -> LettuceInternals.resetSocketOf(command, client));
        var unused = Background.orTimeout(resetting, TIMEOUT).whenComplete((reset, failure) -> {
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
