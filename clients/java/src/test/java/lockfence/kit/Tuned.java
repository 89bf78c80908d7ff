package lockfence.kit;

import java.util.Set;
import java.util.concurrent.RejectedExecutionException;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.concurrent.locks.LockSupport;
import java.util.function.Supplier;
import lockfence.conformance.Clients;
import org.mockito.Mockito;

/** A client with options that services use. {@code traced} counts the requests that its tracing hook has seen. */
public record Tuned(String driver, String topology, Set<Option> options, AtomicInteger traced) {
    public static final String PREFIX = "app:";

    public enum Option {
        RESP2,
        /** Jedis only. */
        CACHE,
        NO_TIMEOUT,
        TIMEOUT_500_MS,
        KEY_PREFIX,
        /** Lettuce only. */
        COMPRESSING_CODEC,
        /** Lettuce only. */
        MANUAL_FLUSHING,
        /** Jedis only. */
        POOL_OF_1,
        POOL_OF_2,
        TRACING,
        DELAYING_HOOK,
        /** It refuses while {@link #REFUSED} is set. Lettuce only. */
        REFUSING_HOOK,
        MOCKITO_SPY
    }

    /** A circuit breaker that is open for one thread. */
    public static final ThreadLocal<Boolean> REFUSED = ThreadLocal.withInitial(() -> false);

    /** The program's own commands. */
    public interface Plain {
        String set(String key, String value);

        String get(String key);

        long incr(String key);
    }

    /** {@code plain} may open a connection. */
    public record Program(Clients clients, Supplier<Plain> plain) {}

    public Tuned(String driver, String topology, Option... options) {
        this(driver, topology, Set.of(options), new AtomicInteger());
    }

    public Clients connect(int port) {
        return start(port).clients();
    }

    public Program start(int port) {
        return driver.equals("lettuce") ? new TunedLettuce(this).start(port) : new TunedJedis(this).start(port);
    }

    /** Whether the driver's version on the class path can have this option. */
    public static boolean supports(String driver, Option option) {
        return driver.equals("lettuce") || TunedJedis.supports(option);
    }

    public boolean has(Option option) {
        return options.contains(option);
    }

    /** What the client's hook does before a request. */
    void intercept() {
        if (has(Option.DELAYING_HOOK)) {
            LockSupport.parkNanos(2_000_000);
        }
        if (has(Option.REFUSING_HOOK) && REFUSED.get()) {
            throw new RejectedExecutionException("the circuit is open");
        }
    }

    <T> T spyIfWanted(T client) {
        return has(Option.MOCKITO_SPY) ? Mockito.spy(client) : client;
    }
}
