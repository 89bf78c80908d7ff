package lockfence;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.util.Set;
import java.util.concurrent.Callable;
import lockfence.conformance.JedisClients;
import lockfence.kit.Proxy;
import lockfence.kit.Scenario;
import lockfence.kit.Server;
import org.junit.jupiter.api.Test;
import redis.clients.jedis.ConnectionPoolConfig;
import redis.clients.jedis.DefaultJedisClientConfig;
import redis.clients.jedis.HostAndPort;

/** The library uses its idle Jedis connections without testing them. */
class ClosedConnectionsTest extends Scenario {
    @Test
    void requestsGoPastClosedIdleConnections() throws Exception {
        Server server = server();
        Proxy proxy = own(new Proxy(server));
        Lockfence locks = connect("jedis", "single", proxy.port());
        Callable<Object> closeIdle = () -> {
            openIdleConnections(locks, server, proxy, 12);
            return server.send("CLIENT", "KILL", "TYPE", "normal");
        };

        closeIdle.call();
        HeldLock lock = locks.tryAcquire("a", LONG).orElseThrow();
        closeIdle.call();
        assertTrue(lock.extend(LONG));
        closeIdle.call();
        lock.check();
        closeIdle.call();
        assertTrue(locks.info("a").isPresent());
        closeIdle.call();
        lock.close();
        assertEquals(0, server.count("a", "holders"));
    }

    @Test
    void aRepeatedTryIsOneGrantAndARepeatedReleaseIsNoLoss() throws Exception {
        Server server = server();
        Proxy proxy = own(new Proxy(server));
        Lockfence locks = connect("jedis", "single", proxy.port());
        proxy.loseReplyOf("LOCK.ACQUIRE");
        HeldLock lock = locks.tryAcquire("a", LONG).orElseThrow();
        assertEquals(1, server.count("a", "grants"));
        proxy.loseReplyOf("LOCK.RELEASE");
        lock.close();
        assertEquals(0, server.count("a", "holders"));
    }

    @Test
    void aReleaseThatAClustersClientRepeatsIsNoLoss() throws Exception {
        Server server = clusterOfOne();
        Proxy proxy = own(new Proxy(server));
        server.send("CONFIG", "SET", "cluster-announce-port", proxy.port());
        HeldLock lock = connect("jedis", "cluster", proxy.port()).acquire("a", LONG);
        proxy.loseReplyOf("LOCK.RELEASE");
        lock.close();
        assertEquals(0, server.count("a", "holders"));
    }

    @Test
    void withTestOnBorrowAWriteGoesPastThemToo() throws Exception {
        Server server = server();
        var pool = new ConnectionPoolConfig();
        pool.setTestOnBorrow(true);
        var address = Set.of(new HostAndPort(Server.HOST, server.port()));
        var config = DefaultJedisClientConfig.builder().build();
        Lockfence data = own(JedisLockfence.create(own(JedisClients.create("single", address, config, pool))));
        Fence fence = connect("jedis", server()).acquire("a", LONG).fence(data);
        server.send("CLIENT", "KILL", "TYPE", "normal");
        assertEquals(1L, fence.call("INCR", "n"));
    }
}
