package lockfence;

import static lockfence.kit.Checks.eventually;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.io.FilterInputStream;
import java.io.FilterOutputStream;
import java.io.IOException;
import java.io.InputStream;
import java.io.OutputStream;
import java.net.InetAddress;
import java.net.InetSocketAddress;
import java.net.Socket;
import java.time.Duration;
import java.util.List;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.stream.IntStream;
import lockfence.kit.Proxy;
import lockfence.kit.Scenario;
import lockfence.kit.Server;
import lockfence.kit.Task;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.CsvSource;
import redis.clients.jedis.ConnectionFactory;
import redis.clients.jedis.ConnectionPool;
import redis.clients.jedis.DefaultJedisClientConfig;
import redis.clients.jedis.exceptions.JedisConnectionException;

/** A group of 100 with Jedis. The leases' clock stands still, so the background sends nothing. */
class RoundTripsTest extends Scenario {
    private static final List<String> NAMES =
            IntStream.range(0, 100).mapToObj("item%03d"::formatted).toList();

    private final AtomicInteger roundTrips = new AtomicInteger();

    @ParameterizedTest
    @CsvSource({"false, 7", "true, 12"})
    void aGroupTakesAFewRoundTrips(boolean hasReplica, int expected) throws Exception {
        Server server = server();
        if (hasReplica) {
            replicate(server, Duration.ZERO);
        }
        Lockfence locks = countingClientOf(server);
        roundTrips.set(0);
        locks.acquireAll(NAMES, LONG).close();
        assertEquals(expected, roundTrips.get());
        assertEquals(1 + NAMES.size(), server.statistic("cmdstat_lock.acquire:calls="));
        assertEquals(1 + NAMES.size(), server.statistic("cmdstat_lock.release:calls="));
    }

    @Test
    void aGroupIsNotGrantedBeforeTheReplicaHasAllItsLocks() throws Exception {
        Server primary = server();
        Proxy link = own(new Proxy(primary));
        Server replica = replicate(primary, link);
        Lockfence locks = connect("jedis", primary);
        CountDownLatch replication = link.holdServerFrom("item099");
        Task<HeldLock> group = Task.start(() -> locks.acquireAll(NAMES, LONG));
        eventually(() -> primary.statistic("errorstat_NOREPLICAS:count=") > 0);
        assertFalse(group.future().isDone());
        replication.countDown();
        assertEquals(group.result().token("item099"), replica.count("item099", "token"));
    }

    @Test
    void aUserWhoMayNotConfirmGetsItsGroup() throws Exception {
        Server primary = server();
        replicate(primary, Duration.ZERO);
        primary.send("ACL", "SETUSER", "default", "-fence.check");
        assertTrue(connect("jedis", primary).acquireAll(NAMES, LONG).isHeld());
    }

    private Lockfence countingClientOf(Server server) throws InterruptedException {
        var config = DefaultJedisClientConfig.builder().build();
        ConnectionPool pool = own(new ConnectionPool(new ConnectionFactory(() -> open(server), config)));
        Lockfence locks = own(new Lockfence(new Session(JedisDriver.of(pool), new Clock() {
            @Override
            long nanoTime() {
                return 0;
            }
        })));
        takeAndRelease(locks, "connect");
        return locks;
    }

    private Socket open(Server server) {
        try {
            Socket socket = new CountingSocket();
            socket.setTcpNoDelay(true);
            socket.connect(new InetSocketAddress(InetAddress.getLoopbackAddress(), server.port()));
            return socket;
        } catch (IOException failure) {
            throw new JedisConnectionException(failure);
        }
    }

    /** Each read that follows a write is a round trip. */
    private final class CountingSocket extends Socket {
        private volatile boolean hasWritten;

        @Override
        public OutputStream getOutputStream() throws IOException {
            return new FilterOutputStream(super.getOutputStream()) {
                @Override
                public void write(byte[] bytes, int from, int length) throws IOException {
                    hasWritten = true;
                    out.write(bytes, from, length);
                }
            };
        }

        @Override
        public InputStream getInputStream() throws IOException {
            return new FilterInputStream(super.getInputStream()) {
                @Override
                public int read(byte[] bytes, int from, int length) throws IOException {
                    if (hasWritten) {
                        hasWritten = false;
                        roundTrips.incrementAndGet();
                    }
                    return in.read(bytes, from, length);
                }
            };
        }
    }
}
