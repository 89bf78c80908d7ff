package lockfence;

import static java.nio.charset.StandardCharsets.UTF_8;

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
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.function.Function;
import redis.clients.jedis.AbstractPipeline;
import redis.clients.jedis.CommandArguments;
import redis.clients.jedis.Jedis;
import redis.clients.jedis.Response;
import redis.clients.jedis.UnifiedJedis;
import redis.clients.jedis.args.Rawable;
import redis.clients.jedis.exceptions.JedisConnectionException;
import redis.clients.jedis.exceptions.JedisDataException;
import redis.clients.jedis.exceptions.JedisRedirectionException;

/** Requests through Jedis, with its timeouts. Jedis resets a socket that timed out, so its request cannot run later. */
final class JedisDriver implements Driver {
    static final int DEFAULT_POOL_SIZE = 8;

    private static final int UNLIMITED_POOL_SIZE = 64;

    /** A WAIT of a second can end a little late. */
    private static final Duration LONGEST_WAIT = Duration.ofMillis(1500);

    /** All drivers on one pool have one share of it. */
    private static final Map<Object, Share> SHARES = Collections.synchronizedMap(new WeakHashMap<>());

    /** Lends a {@code UnifiedJedis} or a {@code Jedis}. */
    interface Lender {
        Object lend(Function<Object, Object> work);
    }

    /** Waiters may use half of a pool to ask, and a quarter to block. */
    private record Share(int poolSize, Turnstile asking, Semaphore blocking) {
        static Share of(int poolSize) {
            int size = poolSize < 0 ? UNLIMITED_POOL_SIZE : poolSize;
            return new Share(size, new Turnstile(Math.max(1, size / 2)), new Semaphore(size / 4));
        }
    }

    private final Lender lender;
    private final Share share;
    private final SlotRefresh slots = new SlotRefresh();
    private volatile boolean timesOutBeforeWaitEnds;

    JedisDriver(Object pool, int poolSize, Lender lender) {
        this.lender = lender;
        this.share = SHARES.computeIfAbsent(pool, key -> Share.of(poolSize));
    }

    /** Jedis lends idle connections that the server has closed. The request goes past them, to a new one. */
    @Override
    public Object call(Request request) {
        UnavailableException outage = null;
        for (int attempt = 0; attempt <= share.poolSize; attempt++) {
            Object reply;
            try {
                reply = run(request, false);
            } catch (UnavailableException failure) {
                // An earlier attempt may have run, and a later refusal must not hide that.
                outage = outage == null || failure.mayHaveRun() ? failure : outage;
                if (foundClosed(failure)) {
                    continue;
                }
                throw outage;
            }
            if (outage != null && request.command().equals("LOCK.RELEASE") && reply.equals(0L)) {
                throw outage; // this shows no loss: an earlier attempt may have released the lock
            }
            return reply;
        }
        throw outage;
    }

    @Override
    public Object write(Request request) {
        return run(request, true);
    }

    @Override
    public Object ask(Request request) throws InterruptedException {
        return share.asking.pass(() -> call(request));
    }

    @Override
    public CompletableFuture<Object> send(Request request) {
        return CompletableFuture.supplyAsync(() -> call(request), Background.THREADS);
    }

    /** On another thread, because an interrupt does not end the read of a socket. */
    @Override
    public Optional<CompletableFuture<Object>> block(Request request) {
        if (timesOutBeforeWaitEnds || !share.blocking.tryAcquire()) {
            return Optional.empty();
        }
        Deadline waitEnds = Deadline.after(LONGEST_WAIT);
        return Optional.of(send(request).whenComplete((reply, failure) -> {
            share.blocking.release();
            if (Causes.find(failure, SocketTimeoutException.class).isPresent() && !waitEnds.hasPassed()) {
                timesOutBeforeWaitEnds = true;
            }
        }));
    }

    @Override
    public void close() {}

    private static boolean foundClosed(UnavailableException failure) {
        // Only its message tells a connection that Jedis could not open.
        return Causes.find(failure, JedisConnectionException.class)
                        .filter(error -> !String.valueOf(error.getMessage()).startsWith("Failed to "))
                        .isPresent()
                && Causes.find(failure, SocketTimeoutException.class).isEmpty();
    }

    private Object run(Request request, boolean once) {
        AtomicBoolean isSent = new AtomicBoolean();
        CommandArguments arguments = argumentsOf(request, () -> isSent.set(true));
        // With the flag set, the pool refuses to wait, and a virtual thread closes its socket.
        boolean interrupted = Thread.interrupted();
        try {
            return decode(lender.lend(client -> {
                if (client instanceof UnifiedJedis unified) {
                    return once ? runOnce(unified, arguments, request.key()) : unified.executeCommand(arguments);
                }
                return ((Jedis) client).getConnection().executeCommand(arguments);
            }));
        } catch (RuntimeException failure) {
            interrupted |= Causes.find(failure, InterruptedException.class).isPresent();
            LockfenceException error = translate(failure, isSent.get());
            if (ServerErrors.hasCode(error, "CLUSTERDOWN")) {
                slots.request(
                        () -> lender.lend(client -> JedisVersions.invokeIfPresent(client, "refreshClusterTopology")));
            }
            throw error;
        } finally {
            if (interrupted) {
                Thread.currentThread().interrupt();
            }
        }
    }

    /** A cluster's client repeats a command whose reply was lost. A pipeline never does, but follows no redirection. */
    private static Object runOnce(UnifiedJedis client, CommandArguments arguments, byte[] key) {
        try {
            Response<Object> response;
            try (AbstractPipeline pipeline = JedisVersions.pipelined(client)) {
                response = pipeline.sendCommand(arguments);
            }
            return response.get();
        } catch (JedisRedirectionException moved) {
            client.executeCommand(argumentsOf(Request.of("LOCK.INFO", key), () -> {})); // renews the map of slots
            throw moved;
        } catch (IllegalStateException noReply) {
            throw new JedisConnectionException("the connection broke", noReply);
        }
    }

    /** Jedis reads the bytes of an argument when it writes them to a connection, and so calls {@code onSend}. */
    private static CommandArguments argumentsOf(Request request, Runnable onSend) {
        byte[] command = request.command().getBytes(UTF_8);
        CommandArguments arguments = new CommandArguments(() -> command);
        for (int index = 0; index < request.arguments().size(); index++) {
            if (index == request.keyIndex()) {
                arguments.key(request.key());
            } else {
                byte[] bytes = request.arguments().get(index);
                Rawable argument = () -> {
                    onSend.run();
                    return bytes;
                };
                arguments.addObjects(argument);
            }
        }
        return arguments;
    }

    private static Object decode(Object reply) {
        if (reply instanceof byte[] bytes) {
            return new String(bytes, UTF_8);
        }
        if (!(reply instanceof List<?> items)) {
            return reply;
        }
        List<Object> decoded = new ArrayList<>(items.size());
        for (Object item : items) {
            if (item instanceof Map.Entry<?, ?> entry) {
                decoded.add(decode(entry.getKey()));
                decoded.add(decode(entry.getValue()));
            } else {
                decoded.add(decode(item));
            }
        }
        return decoded;
    }

    private static LockfenceException translate(RuntimeException failure, boolean isSent) {
        return Causes.find(failure, JedisDataException.class)
                .map(error -> ServerErrors.toException(error.getMessage()))
                .or(() -> Causes.refusedCertificate(failure))
                .orElseGet(
                        () -> isSent ? UnavailableException.unanswered(failure) : UnavailableException.unsent(failure));
    }
}
