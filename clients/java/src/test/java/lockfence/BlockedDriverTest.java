package lockfence;

import static lockfence.kit.Checks.eventually;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;

import io.lettuce.core.RedisClient;
import io.lettuce.core.RedisURI;
import io.lettuce.core.event.command.CommandListener;
import io.lettuce.core.event.command.CommandStartedEvent;
import java.time.Duration;
import java.util.List;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Semaphore;
import java.util.concurrent.TimeUnit;
import lockfence.conformance.JedisClients;
import lockfence.kit.Checks;
import lockfence.kit.Scenario;
import lockfence.kit.Server;
import lockfence.kit.Task;
import org.apache.commons.pool2.impl.GenericObjectPoolConfig;
import org.junit.jupiter.api.Test;
import redis.clients.jedis.Connection;
import redis.clients.jedis.DefaultJedisClientConfig;
import redis.clients.jedis.HostAndPort;
import redis.clients.jedis.UnifiedJedis;
import redis.clients.jedis.providers.ClusterConnectionProvider;

/** The driver stays blocked until the test ends, so a report that depends on it never comes. */
class BlockedDriverTest extends Scenario {
    private static final Duration BRIEF = Duration.ofSeconds(3);

    private final Semaphore gate = new Semaphore(1);

    /** Jedis opens and closes a node's pool under the lock of its slot map. */
    @Test
    void leasesEndWhileJedisLocksItsSlotMap() throws Exception {
        var config = new GenericObjectPoolConfig<Connection>() {
            @Override
            public int getMaxTotal() {
                passGate();
                return DEFAULT_MAX_TOTAL;
            }
        };
        Task<Server> starting = Task.start(this::clusterOfOne);
        var seeds = Set.of(new HostAndPort(Server.HOST, clusterOfOne().port()));
        var defaults = DefaultJedisClientConfig.builder().build();
        UnifiedJedis client = own(JedisClients.create("cluster", seeds, defaults, config));
        var provider = (ClusterConnectionProvider) JedisInternals.sourceOf(client);
        Connection newNode = own(new Connection(Server.HOST, starting.result().port()));
        assertLeasesEnd(own(JedisLockfence.create(client)), () -> provider.renewSlotCache(newNode));
    }

    @Test
    void leasesEndWhileAListenerOfLettuceBlocks() throws Exception {
        RedisClient client = own(RedisClient.create(RedisURI.create(Server.HOST, server().port())));
        client.addListener(new CommandListener() {
            @Override
            public void commandStarted(CommandStartedEvent event) {
                passGate();
            }
        });
        Lockfence locks = own(LettuceLockfence.create(client));
        assertLeasesEnd(locks, () -> locks.info("a"));
    }

    private void assertLeasesEnd(Lockfence locks, Runnable blockDriver) throws Exception {
        List<HeldLock> held = List.of(
                locks.acquire("{a}limited", LONG.maxHold(BRIEF.minusSeconds(1))),
                locks.acquire("{a}expiring", LONG.ttl(BRIEF)));
        gate.acquire();
        try {
            Task.run(blockDriver);
            eventually(gate::hasQueuedThreads);
            for (HeldLock lock : held) {
                CompletableFuture<LockLostException> loss = new CompletableFuture<>();
                lock.onLoss(loss::complete);
                loss.get(Checks.PATIENCE.toSeconds(), TimeUnit.SECONDS);
                assertFalse(Task.start(lock::isHeld).result());
                assertEquals(Duration.ZERO, Task.start(lock::remaining).result());
            }
        } finally {
            gate.release();
        }
    }

    private void passGate() {
        gate.acquireUninterruptibly();
        gate.release();
    }
}
