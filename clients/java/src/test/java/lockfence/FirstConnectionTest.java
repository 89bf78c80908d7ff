package lockfence;

import static lockfence.kit.Checks.eventually;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertInstanceOf;
import static org.junit.jupiter.api.Assertions.assertTrue;

import io.lettuce.core.RedisClient;
import io.lettuce.core.RedisURI;
import io.lettuce.core.cluster.RedisClusterClient;
import java.io.IOException;
import java.io.UncheckedIOException;
import java.net.InetAddress;
import java.net.ServerSocket;
import java.net.SocketTimeoutException;
import java.time.Duration;
import java.util.List;
import java.util.concurrent.Callable;
import lockfence.conformance.Clients;
import lockfence.kit.Scenario;
import lockfence.kit.Server;
import lockfence.kit.Task;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.CsvSource;

/** An application starts while its server hangs. Lettuce's own timeout for a connection is a minute. */
class FirstConnectionTest extends Scenario {
    @ParameterizedTest
    @CsvSource({
        "lettuce, single",
        "lettuce, sentinel",
        "lettuce, cluster",
        "jedis, single",
        "jedis, sentinel",
        "jedis, cluster"
    })
    void everyFirstCallEndsLongBeforeLettucesTimeout(String driver, String topology) throws Exception {
        Server primary = topology.equals("cluster") ? clusterOfOne() : server();
        Server entry = topology.equals("sentinel") ? own(Server.sentinelOf(primary)) : primary;
        Lockfence other = connect("jedis", server());
        HeldLock elsewhere = other.acquire("elsewhere", LONG);
        String detached = other.acquire("detached", LONG).detach();
        Lockfence locks = driver.equals("lettuce")
                ? lettuceWithDefaults(topology, entry.port())
                : own(Clients.connect(driver, topology, List.of(String.valueOf(entry.port()))))
                        .locks();
        primary.pause();
        own(primary::resume);

        LockOptions briefly = LONG.maxWait(Duration.ofSeconds(1));
        List<Callable<Object>> calls = List.of(
                () -> locks.acquire("a", briefly),
                () -> locks.acquireAll(List.of("b", "c", "d"), briefly),
                () -> locks.tryAcquire("e"),
                () -> locks.getLock("f").tryLock(),
                () -> locks.info("g"),
                () -> locks.resume(detached),
                () -> elsewhere.fence(locks));
        Deadline halfOfLettucesTimeout = Deadline.after(Duration.ofSeconds(30));
        for (Task<Object> call : calls.stream().map(Task::start).toList()) {
            assertInstanceOf(UnavailableException.class, call.failure());
        }
        assertFalse(halfOfLettucesTimeout.hasPassed());

        primary.resume();
        eventually(() -> succeeds(() -> locks.tryAcquire("later").orElseThrow().close()));
    }

    /** On a busy machine, loading Lettuce can take longer than the wait for a silent server. */
    @Test
    void aSlowStartOfTheClientIsNoOutage() throws Exception {
        RedisClient client = own(RedisClient.create(RedisURI.create(Server.HOST, server().port())));
        LettuceDriver driver = new LettuceDriver(() -> {
            stayRunnable(LettuceStartup.PATIENCE.plusSeconds(2));
            return client;
        });
        assertTrue(own(new Lockfence(driver, Observer.NONE)).tryAcquire("a").isPresent());
    }

    /** A thread that waits in a system call counts as runnable, and leaves the processor to other tests. */
    private static void stayRunnable(Duration time) {
        try (ServerSocket unknown = new ServerSocket(0, 1, InetAddress.getLoopbackAddress())) {
            unknown.setSoTimeout((int) time.toMillis());
            unknown.accept().close();
        } catch (SocketTimeoutException expected) {
            // Nothing connects.
        } catch (IOException failure) {
            throw new UncheckedIOException(failure);
        }
    }

    private Lockfence lettuceWithDefaults(String topology, int port) {
        RedisURI uri = topology.equals("sentinel")
                ? RedisURI.Builder.sentinel(Server.HOST, port, "main").build()
                : RedisURI.create(Server.HOST, port);
        return own(
                topology.equals("cluster")
                        ? LettuceLockfence.create(own(RedisClusterClient.create(uri)))
                        : LettuceLockfence.create(own(RedisClient.create(uri))));
    }
}
