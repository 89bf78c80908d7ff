package lockfence;

import static java.util.stream.Collectors.toSet;
import static lockfence.kit.Checks.eventually;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertTrue;

import io.lettuce.core.AbstractRedisClient;
import io.lettuce.core.RedisChannelHandler;
import io.lettuce.core.RedisClient;
import io.lettuce.core.RedisConnectionStateListener;
import io.lettuce.core.RedisURI;
import io.lettuce.core.cluster.RedisClusterClient;
import io.lettuce.core.cluster.api.StatefulRedisClusterConnection;
import java.net.SocketAddress;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.List;
import java.util.Set;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.CountDownLatch;
import java.util.logging.LogManager;
import lockfence.conformance.Clients;
import lockfence.kit.EachDriver;
import lockfence.kit.Programs;
import lockfence.kit.Proxy;
import lockfence.kit.Scenario;
import lockfence.kit.Server;
import lockfence.kit.Task;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;

class ShutdownTest extends Scenario {
    @TempDir
    Path folder;

    @EachDriver
    void aReleaseThatIsGivenUpAtExitIsReported(String driver) throws Exception {
        String port = String.valueOf(server().port());
        Path log = folder.resolve("log");
        Process program = new ProcessBuilder(Programs.java(path -> true, LateJob.class.getName(), driver, port))
                .redirectErrorStream(true)
                .redirectOutput(log.toFile())
                .start();
        own(() -> program.destroyForcibly().waitFor());
        program.waitFor();
        assertTrue(Files.readString(log).contains("lock \"a\" was not released"), Files.readString(log));
    }

    @EachDriver
    void closingAwaitsTheReleaseOfAGroupOnAnotherThread(String driver) throws Exception {
        Server server = server();
        Proxy proxy = own(new Proxy(server));
        Lockfence locks = connect(driver, "single", proxy.port());
        HeldLock group = locks.acquireAll(List.of("a", "b"), LONG);
        CountDownLatch sent = proxy.delay("LOCK.RELEASE");
        Task.run(group::close);
        sent.await();
        Task<Long> holdersAfterClose = Task.start(() -> {
            locks.close();
            return server.count("a", "holders") + server.count("b", "holders");
        });
        Thread.sleep(300); // time for a close that does not wait to return
        proxy.endDelay();
        assertEquals(0, holdersAfterClose.result());
    }

    @EachDriver
    void closingAwaitsTheReleasesOfAWaitingGroup(String driver) throws Exception {
        Server server = server();
        Proxy proxy = own(new Proxy(server, Duration.ofMillis(10)));
        Lockfence locks = connect(driver, "single", proxy.port());
        List<String> names = List.of("a", "b", "c", "d");
        server.occupy("d");
        Task<HeldLock> group = Task.start(() -> locks.acquireAll(names, LONG));
        eventually(() -> server.count("d", "waiters") == 1);
        locks.close();
        assertEquals(
                List.of(0L, 0L, 0L, 1L),
                names.stream().map(name -> server.count(name, "holders")).toList());
        assertTrue(group.failure() instanceof IllegalStateException);
    }

    @Test
    void closingReturnsWhenLettucesConnectionsAreClosed() throws Exception {
        Server server = server();
        Server sentinel = own(Server.sentinelOf(server));
        RedisClient client = own(RedisClient.create(
                RedisURI.Builder.sentinel(Server.HOST, sentinel.port(), "main").build()));
        List<RedisChannelHandler<?, ?>> connections = connectionsOf(client);
        Lockfence locks = own(LettuceLockfence.create(client));
        locks.acquire("a", LONG).close();
        awaitSubscriber(sentinel);
        locks.close();
        assertAllClosed(connections);
    }

    /** Lettuce's shutdown can hang for good on a cluster's connection that still has a command for a lost node. */
    @Test
    void closingAlsoClosesAClustersConnectionThatWasJustReplaced() throws Exception {
        Server server = clusterOfOne();
        Proxy proxy = own(new Proxy(server));
        server.send("CONFIG", "SET", "cluster-announce-port", proxy.port());
        RedisClusterClient client = lettuceThatBacksOff(proxy.port());
        List<RedisChannelHandler<?, ?>> connections = connectionsOf(client);
        Lockfence locks = own(LettuceLockfence.create(client));
        HeldLock held = locks.acquire("a", LONG);
        proxy.setDown(true);
        eventually(() -> !succeeds(held::check));
        proxy.setDown(false);
        locks.acquire("b", LONG).close();
        locks.close();
        assertAllClosed(connections.stream()
                .filter(StatefulRedisClusterConnection.class::isInstance)
                .limit(1)
                .toList());
    }

    private static List<RedisChannelHandler<?, ?>> connectionsOf(AbstractRedisClient client) {
        List<RedisChannelHandler<?, ?>> connections = new CopyOnWriteArrayList<>();
        client.addListener(new RedisConnectionStateListener() {
            @Override
            public void onRedisConnected(RedisChannelHandler<?, ?> connection, SocketAddress address) {
                connections.add(connection);
            }
        });
        return connections;
    }

    private static void assertAllClosed(List<RedisChannelHandler<?, ?>> connections) {
        assertEquals(
                Set.of(true),
                connections.stream().map(RedisChannelHandler::isClosed).collect(toSet()));
    }

    /** Releases its lock in a shutdown hook, after its client has stopped, as a job that Spring awaits does. */
    static final class LateJob {
        public static void main(String[] arguments) throws InterruptedException {
            Clients clients = Clients.connect(arguments[0], "single", List.of(arguments[1]));
            HeldLock lock = clients.locks().acquire("a", LONG);
            Runtime.getRuntime().addShutdownHook(new Thread(() -> {
                LogManager.getLogManager().reset(); // the JDK's own hook does this, at about the same time
                clients.closeClient().run();
                lock.close();
                clients.locks().close();
            }));
            System.exit(0);
        }
    }
}
