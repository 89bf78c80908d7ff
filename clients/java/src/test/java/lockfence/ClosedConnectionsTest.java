package lockfence;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;
import static org.junit.jupiter.api.Assumptions.assumeTrue;

import java.util.Set;
import java.util.concurrent.atomic.AtomicInteger;
import lockfence.conformance.JedisClients;
import lockfence.kit.Proxy;
import lockfence.kit.Scenario;
import lockfence.kit.Server;
import org.junit.jupiter.api.Test;
import redis.clients.jedis.CommandObject;
import redis.clients.jedis.HostAndPort;
import redis.clients.jedis.UnifiedJedis;
import redis.clients.jedis.exceptions.JedisConnectionException;
import redis.clients.jedis.executors.CommandExecutor;

/** Jedis lends idle connections without testing them. */
class ClosedConnectionsTest extends Scenario {
    @Test
    void requestsGoPastClosedIdleConnections() throws Exception {
        Server server = server();
        UnifiedJedis client = own(JedisClients.single(server.port()));
        Lockfence locks = own(JedisLockfence.create(client));
        var pool = JedisInternals.poolsOf(client).get(0);
        Runnable closeIdle = () -> {
            pool.clear();
            pool.addObjects(JedisDriver.DEFAULT_POOL_SIZE);
            assertTrue((Long) server.send("CLIENT", "KILL", "TYPE", "normal") > 2);
        };

        closeIdle.run();
        HeldLock lock = locks.tryAcquire("a", LONG).orElseThrow();
        closeIdle.run();
        assertTrue(lock.extend(LONG));
        closeIdle.run();
        lock.check();
        closeIdle.run();
        assertTrue(locks.info("a").isPresent());
        closeIdle.run();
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
    void aRequestThatABreakerRefusesHasNotRunAndIsNotRepeated() throws Exception {
        assumeTrue(JedisClients.HAS_BUILDERS);
        AtomicInteger refused = new AtomicInteger();
        CommandExecutor breaker = new CommandExecutor() {
            @Override
            public <T> T executeCommand(CommandObject<T> command) {
                refused.incrementAndGet();
                throw new JedisConnectionException("the circuit breaker is open");
            }

            @Override
            public void close() {}
        };
        var builder = JedisClients.Builders.of("single", Set.of(new HostAndPort(Server.HOST, server().port())));
        builder.commandExecutor(breaker);
        Lockfence locks = JedisLockfence.create(own(builder.build()));
        assertFalse(assertThrows(UnavailableException.class, () -> locks.tryAcquire("a"))
                .mayHaveRun());
        locks.close();
        assertEquals(1, refused.get());
    }
}
