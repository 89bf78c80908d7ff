package lockfence;

import static lockfence.kit.Checks.eventually;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.time.Duration;
import java.util.List;
import java.util.Optional;
import java.util.Set;
import java.util.concurrent.Semaphore;
import java.util.concurrent.atomic.LongAccumulator;
import java.util.stream.Stream;
import lockfence.conformance.JedisClients;
import lockfence.kit.Proxy;
import lockfence.kit.Scenario;
import lockfence.kit.Server;
import lockfence.kit.Task;
import org.apache.commons.pool2.impl.GenericObjectPoolConfig;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;
import redis.clients.jedis.Connection;
import redis.clients.jedis.DefaultJedisClientConfig;
import redis.clients.jedis.HostAndPort;
import redis.clients.jedis.JedisPool;
import redis.clients.jedis.UnifiedJedis;
import redis.clients.jedis.providers.ClusterConnectionProvider;
import redis.clients.jedis.util.Pool;

/** What a failover does to Jedis's pools. */
class JedisFailoverTest extends Scenario {
    private static final LockOptions SHORT = LONG.ttl(Duration.ofSeconds(10));
    private static final int NO_TIMEOUT = 0;
    private static final int IDLE = 30;

    @Test
    void aTryAtThePoolOfASentinelsFormerPrimaryGoesToTheNewOne() throws Exception {
        Server former = server();
        Server next = server();
        Server sentinel = own(Server.sentinelOf(former));
        Task<Boolean> isInterrupted = tryAtFullPool(client("sentinel", sentinel.port(), 1, NO_TIMEOUT));
        announce(sentinel, next);
        assertFalse(isInterrupted.result());
        assertEquals(1, next.count("{a}", "holders"));
    }

    @Test
    void aTryAtThePoolOfAClustersFormerPrimaryGoesToTheNewOne() throws Exception {
        Task<Server> starting = Task.start(this::clusterOfOne);
        Server former = clusterOfOne();
        Server next = starting.result();
        UnifiedJedis client = client("cluster", former.port(), 1, NO_TIMEOUT);
        Task<Boolean> isInterrupted = tryAtFullPool(client);
        learnSlots(client, next);
        assertFalse(isInterrupted.result());
        assertEquals(1, next.count("{a}", "holders"));
    }

    /** Jedis names the new primary, then reads the settings for its pool, and only then stops using the old pool. */
    @Test
    void aTryThatBeginsWhileASentinelsClientReplacesItsPoolGoesToTheNewPrimary() throws Exception {
        Semaphore settings = new Semaphore(1);
        var config = new GenericObjectPoolConfig<Connection>() {
            @Override
            public int getMaxTotal() {
                settings.acquireUninterruptibly();
                settings.release();
                return 1;
            }
        };
        Server next = server();
        Server sentinel = own(Server.sentinelOf(server()));
        var sentinels = Set.of(new HostAndPort(Server.HOST, sentinel.port()));
        var defaults = DefaultJedisClientConfig.builder().build();
        UnifiedJedis client = own(JedisClients.create("sentinel", sentinels, defaults, config));

        settings.acquire();
        announce(sentinel, next);
        eventually(settings::hasQueuedThreads);
        Task<Boolean> isInterrupted = tryAtFullPool(client);
        settings.release();

        assertFalse(isInterrupted.result());
        assertEquals(1, next.count("{a}", "holders"));
    }

    /** While another thread opens the pool's last connection, the try is not yet among the waiters that are interrupted. */
    @ParameterizedTest
    @ValueSource(strings = {"sentinel", "cluster"})
    void aTryThatMissesTheClosingOfItsPoolGoesToTheNewPrimary(String topology) throws Exception {
        boolean isCluster = topology.equals("cluster");
        Task<Server> starting = Task.start(() -> isCluster ? clusterOfOne() : server());
        Server former = isCluster ? clusterOfOne() : server();
        Server next = starting.result();
        Server entry = isCluster ? former : own(Server.sentinelOf(former));
        UnifiedJedis client = client(topology, entry.port(), 1, NO_TIMEOUT);
        Lockfence locks = own(JedisLockfence.create(client));
        takeAndRelease(locks, "{a}");
        Pool<?> pool = JedisInternals.poolsOf(client).get(0);

        pool.clear();
        former.pause();
        awaitMethod(Task.start(pool::getResource), "ConnectionFactory.makeObject");
        Task<Boolean> isInterrupted = startTry(locks);
        awaitMethod(isInterrupted, "GenericObjectPool.create");
        if (isCluster) {
            learnSlots(client, next);
        } else {
            announce(entry, next);
        }
        eventually(pool::isClosed);
        former.resume();

        assertFalse(isInterrupted.result());
        assertEquals(1, next.count("{a}", "holders"));
    }

    @ParameterizedTest
    @ValueSource(strings = {"single", "sentinel", "cluster"})
    void theProgramsInterruptReachesAWaiterAlthoughItAlsoClosesItsClient(String topology) throws Exception {
        Server server = topology.equals("cluster") ? clusterOfOne() : server();
        Server entry = topology.equals("sentinel") ? own(Server.sentinelOf(server)) : server;
        UnifiedJedis client = client(topology, entry.port(), 1, NO_TIMEOUT);
        Lockfence locks = own(JedisLockfence.create(client));
        Pool<?> pool = fillPool(client);
        Task<Boolean> waiter = Task.start(() -> {
            try {
                locks.acquire("{a}");
                return Thread.interrupted(); // a refresh of the slots can reopen a cluster's client
            } catch (InterruptedException expected) {
                return true;
            }
        });
        eventually(() -> pool.getNumWaiters() == 1);
        waiter.thread().interrupt();
        client.close();
        assertTrue(waiter.result());
    }

    /** Two renewals take all connections and turns, and the others stand in line behind them. */
    @Test
    void renewalsThatHangAtTheFormerPrimaryDoNotStopTheNext() throws Exception {
        Server former = server("--repl-diskless-sync", "no");
        Server next = server("--replicaof", Server.HOST, String.valueOf(former.port()));
        eventually(() -> next.send("INFO", "replication").toString().contains("master_link_status:up"));
        // Without a replica of its own, the new primary would pause locking for longer than these leases last.
        next.send("CONFIG", "SET", "repl-diskless-sync", "no");
        Server last = server("--replicaof", Server.HOST, String.valueOf(next.port()));
        Server sentinel = own(Server.sentinelOf(former));
        Lockfence locks = own(JedisLockfence.create(client("sentinel", sentinel.port(), 2, NO_TIMEOUT)));
        List<HeldLock> held = Stream.of("a", "b", "c", "d")
                .map(name -> locks.tryAcquire(name, SHORT).orElseThrow())
                .toList();
        eventually(() -> last.count("d", "holders") == 1);
        next.send("REPLICAOF", "NO", "ONE");
        former.send("CLIENT", "PAUSE", HOUR.toMillis(), "WRITE");
        eventually(() -> held.get(3).remaining().toSeconds() < 7);
        announce(sentinel, next);
        eventually(() -> held.stream().allMatch(lock -> lock.remaining().toSeconds() >= 7));
    }

    @ParameterizedTest
    @ValueSource(strings = {"jedis", "jedis without timeout", "jedis pool", "lettuce"})
    @SuppressWarnings("deprecation") // many programs still have a JedisPool
    void aHolderOutlastsAnyNumberOfDeadIdleConnections(String driver) throws Exception {
        Server server = server();
        Proxy address = own(new Proxy(server));
        Lockfence locks;
        if (driver.equals("lettuce")) {
            locks = connect(driver, "single", address.port());
        } else if (driver.equals("jedis pool")) {
            JedisPool pool = own(new JedisPool(poolOf(IDLE), Server.HOST, address.port()));
            pool.addObjects(IDLE);
            locks = own(JedisLockfence.create(pool));
        } else {
            UnifiedJedis client = client("single", address.port(), IDLE, driver.equals("jedis") ? 2000 : NO_TIMEOUT);
            JedisInternals.poolsOf(client).get(0).addObjects(IDLE);
            locks = own(JedisLockfence.create(client));
        }
        // With the longer TTL, the client's timeout comes before the library's patience ends.
        HeldLock lock = locks.acquire("a", driver.equals("jedis") ? LONG.ttl(Duration.ofSeconds(18)) : SHORT);
        address.silenceOpenConnections();
        server.send("CONFIG", "RESETSTAT");
        eventually(() -> server.statistic("cmdstat_lock.extend:calls=") > 0 || !lock.isHeld());
        assertTrue(lock.isHeld());
    }

    @Test
    void aTrialThatHangsInItsLoginDoesNotStopTheNext() throws Exception {
        Server server = server();
        Proxy address = own(new Proxy(server));
        UnifiedJedis client = client("single", address.port(), IDLE, NO_TIMEOUT);
        JedisInternals.poolsOf(client).get(0).addObjects(IDLE);
        HeldLock lock = own(JedisLockfence.create(client)).acquire("a", LONG.ttl(Duration.ofSeconds(12)));
        var unused = address.swallow("SETNAME");
        address.silenceOpenConnections();
        server.send("CONFIG", "RESETSTAT");
        eventually(() -> server.statistic("cmdstat_lock.extend:calls=") > 0 || !lock.isHeld());
        assertTrue(lock.isHeld());
    }

    @ParameterizedTest
    @ValueSource(strings = {"paused writes", "slow server", "changed password"})
    void aSilentRenewalLeavesThePoolAloneIfANewConnectionIsNoBetter(String trouble) throws Exception {
        Server server = server();
        Proxy address = own(new Proxy(server));
        UnifiedJedis client = client("single", address.port(), 8, NO_TIMEOUT);
        Pool<?> pool = JedisInternals.poolsOf(client).get(0);
        pool.addObjects(8);
        HeldLock lock = own(JedisLockfence.create(client)).acquire("a", LONG.ttl(Duration.ofSeconds(4)));
        switch (trouble) {
            case "paused writes" -> server.send("CLIENT", "PAUSE", HOUR.toMillis(), "WRITE");
            case "slow server" -> server.send("CLIENT", "PAUSE", HOUR.toMillis(), "ALL");
            default -> {
                server.send("CONFIG", "SET", "requirepass", "changed");
                address.delay("LOCK.EXTEND");
            }
        }
        eventually(() -> !lock.isHeld());
        assertEquals(0, pool.getDestroyedCount());
        assertTrue(pool.getNumActive() <= 2, "more than one renewal and one check are open");
    }

    @ParameterizedTest
    @ValueSource(booleans = {false, true})
    void aPauseOfWritesHoldsOneConnectionForEachLockAndOneForAll(boolean callersExtend) throws Exception {
        Server server = server();
        Lockfence locks = own(JedisLockfence.create(client("single", server.port(), IDLE, NO_TIMEOUT)));
        // The TTLs differ, as if computed from a deadline. Below 8 s, all would have the same patience.
        Duration ttl = Duration.ofSeconds(8);
        List<HeldLock> held = Stream.of(1, 2, 3, 4)
                .map(number -> locks.tryAcquire("a" + number, LONG.ttl(ttl.plusMillis(number))))
                .map(Optional::orElseThrow)
                .toList();
        server.send("CLIENT", "PAUSE", HOUR.toMillis(), "WRITE");
        if (callersExtend) {
            held.forEach(lock -> Task.start(() -> lock.extend(LONG.ttl(ttl))));
        }
        LongAccumulator mostPaused = new LongAccumulator(Math::max, 0);
        eventually(() -> {
            mostPaused.accumulate(server.statistic("blocked_clients:"));
            return held.stream().noneMatch(HeldLock::isHeld);
        });
        // The server can see the next trial before the end of the last.
        assertTrue(mostPaused.get() <= held.size() + 2, mostPaused + " connections were paused");
    }

    private UnifiedJedis client(String topology, int port, int poolSize, int timeoutMs) {
        var config = DefaultJedisClientConfig.builder()
                .socketTimeoutMillis(timeoutMs)
                .clientName("test")
                .build();
        return own(JedisClients.create(topology, Set.of(new HostAndPort(Server.HOST, port)), config, poolOf(poolSize)));
    }

    /** Oldest first, because some versions of the pool put a new connection on top when one fails. */
    private static <T> GenericObjectPoolConfig<T> poolOf(int size) {
        GenericObjectPoolConfig<T> pool = new GenericObjectPoolConfig<>();
        pool.setMaxTotal(size);
        pool.setMaxIdle(size);
        pool.setLifo(false);
        return pool;
    }

    private Task<Boolean> tryAtFullPool(UnifiedJedis client) throws Exception {
        Lockfence locks = own(JedisLockfence.create(client));
        takeAndRelease(locks, "{a}");
        Pool<?> pool = fillPool(client);
        Task<Boolean> attempt = startTry(locks);
        eventually(() -> pool.getNumWaiters() == 1);
        return attempt;
    }

    /** The result says whether the thread is interrupted after its try. */
    private static Task<Boolean> startTry(Lockfence locks) {
        return Task.start(() -> {
            assertTrue(locks.tryAcquire("{a}", LONG).isPresent());
            return Thread.interrupted();
        });
    }

    private static void awaitMethod(Task<?> task, String method) throws Exception {
        eventually(() -> Stream.of(task.thread().getStackTrace())
                .anyMatch(frame -> (frame.getClassName() + "." + frame.getMethodName()).endsWith(method)));
    }

    private void learnSlots(UnifiedJedis client, Server node) {
        var provider =
                (ClusterConnectionProvider) JedisInternals.providerOf(client).orElseThrow();
        provider.renewSlotCache(own(new Connection(Server.HOST, node.port())));
    }

    private static Pool<?> fillPool(UnifiedJedis client) {
        Pool<?> pool = JedisInternals.poolsOf(client).get(0);
        pool.getResource();
        return pool;
    }

    /** The message by which a sentinel hears that another one has completed a failover. */
    private static void announce(Server sentinel, Server primary) throws Exception {
        awaitSubscriber(sentinel);
        String address = Server.HOST + "," + primary.port();
        String hello = String.join(",", address, "a".repeat(40), "1", "main", address, "1");
        sentinel.send("PUBLISH", "__sentinel__:hello", hello);
    }
}
