package lockfence;

import static lockfence.kit.Checks.assertContains;
import static lockfence.kit.Checks.eventually;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.util.Set;
import java.util.concurrent.Callable;
import lockfence.conformance.JedisClients;
import lockfence.kit.Scenario;
import lockfence.kit.Server;
import lockfence.kit.Task;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;
import org.springframework.aop.framework.ProxyFactory;
import org.springframework.context.annotation.AnnotationConfigApplicationContext;
import org.springframework.data.redis.connection.RedisStandaloneConfiguration;
import org.springframework.data.redis.connection.jedis.JedisClientConfiguration;
import org.springframework.data.redis.connection.jedis.JedisConnectionFactory;
import redis.clients.jedis.ConnectionPoolConfig;
import redis.clients.jedis.DefaultJedisClientConfig;
import redis.clients.jedis.HostAndPort;
import redis.clients.jedis.Jedis;
import redis.clients.jedis.JedisPool;
import redis.clients.jedis.JedisPoolConfig;
import redis.clients.jedis.JedisSentinelPool;
import redis.clients.jedis.UnifiedJedis;
import redis.clients.jedis.providers.ClusterConnectionProvider;
import redis.clients.jedis.util.Pool;

/** The library opens its own connections with the settings of a Jedis client, and borrows none. */
@SuppressWarnings("deprecation") // many programs still have a JedisPool
class JedisConnectionsTest extends Scenario {
    private static final int DEFAULT_POOL_SIZE = 8;

    @ParameterizedTest
    @ValueSource(strings = {"single", "sentinel", "cluster"})
    void locksWorkWhileTheApplicationHasAllConnectionsOfItsClient(String topology) throws Exception {
        Server server = topology.equals("cluster") ? clusterOfOne() : server();
        Server entry = topology.equals("sentinel") ? own(Server.sentinelOf(server)) : server;
        var address = Set.of(new HostAndPort(Server.HOST, entry.port()));
        var config = DefaultJedisClientConfig.builder().build();
        UnifiedJedis client = own(JedisClients.create(topology, address, config, new ConnectionPoolConfig()));
        Object source = JedisInternals.sourceOf(client);
        exhaust(
                source instanceof ClusterConnectionProvider cluster
                        ? cluster.getNodes().values().iterator().next()
                        : JedisInternals.poolOf(source));
        assertLocksWork(JedisLockfence.create(client), server);
    }

    @ParameterizedTest
    @ValueSource(booleans = {false, true})
    void locksWorkWhileTheApplicationHasAllConnectionsOfItsPool(boolean hasSentinel) throws Exception {
        Server server = server();
        Pool<Jedis> pool = own(
                hasSentinel
                        ? new JedisSentinelPool(
                                "main",
                                Set.of(Server.HOST + ":"
                                        + own(Server.sentinelOf(server)).port()))
                        : new JedisPool(Server.HOST, server.port()));
        exhaust(pool);
        assertLocksWork(JedisLockfence.create(pool), server);
    }

    @ParameterizedTest
    @ValueSource(booleans = {false, true})
    void springsFactoryLendsNoConnectionEither(boolean usesUnifiedJedis) throws Exception {
        Server server = server();
        var factory = new JedisConnectionFactory(new RedisStandaloneConfiguration(Server.HOST, server.port()));
        factory.setUseUnifiedJedis(usesUnifiedJedis);
        factory.afterPropertiesSet();
        own(factory::destroy);
        for (int number = 0; number < DEFAULT_POOL_SIZE; number++) {
            Task.start(() -> factory.getConnection().listCommands().bLPop(0, new byte[] {1}));
        }
        eventually(() -> server.statistic("blocked_clients:") == DEFAULT_POOL_SIZE);
        assertLocksWork(SpringLockfence.create(factory), server);
    }

    @Test
    void springClosesTheConnectionsWhenItStopsAFactoryWithoutAPool() throws Exception {
        Server server = server();
        var factory = new JedisConnectionFactory(
                new RedisStandaloneConfiguration(Server.HOST, server.port()),
                JedisClientConfiguration.builder().clientName("billing").build());
        factory.setUseUnifiedJedis(false);
        var context = own(new AnnotationConfigApplicationContext());
        context.registerBean(JedisConnectionFactory.class, () -> factory);
        context.registerBean(
                Lockfence.class, () -> SpringLockfence.create(context.getBean(JedisConnectionFactory.class)));
        context.refresh();
        Lockfence locks = context.getBean(Lockfence.class);
        takeAndRelease(locks, "a");
        long opened = server.statistic("cmdstat_client|setname:calls=");

        context.stop();
        context.start();
        takeAndRelease(locks, "a");
        assertTrue(server.statistic("cmdstat_client|setname:calls=") > opened, "a connection has outlived the stop");
        context.stop();
        eventually(() -> !server.send("CLIENT", "LIST").toString().contains("name=billing"));
    }

    @Test
    void springsProxyOfAClientWorks() throws Exception {
        Server server = server();
        ProxyFactory proxies = new ProxyFactory(own(JedisClients.single(server.port())));
        proxies.setProxyTargetClass(true);
        assertLocksWork(JedisLockfence.create((UnifiedJedis) proxies.getProxy()), server);
    }

    @Test
    void theConnectionsHaveTheClientsSettingsAndCloseWithTheLockfenceOrTheClient() throws Exception {
        Server server = server();
        var config = DefaultJedisClientConfig.builder()
                .clientName("billing")
                .database(3)
                .build();
        JedisPool pool = own(new JedisPool(new JedisPoolConfig(), new HostAndPort(Server.HOST, server.port()), config));
        Callable<Boolean> isConnected =
                () -> server.send("CLIENT", "LIST").toString().matches("(?s).*name=billing .* db=3 .*");
        try (Lockfence locks = JedisLockfence.create(pool)) {
            takeAndRelease(locks, "a");
            assertTrue(isConnected.call());
        }
        eventually(() -> !isConnected.call());

        Lockfence locks = own(JedisLockfence.create(pool));
        takeAndRelease(locks, "a");
        pool.close();
        assertContains("closed", assertThrows(UnavailableException.class, () -> locks.tryAcquire("a")));
        eventually(() -> !isConnected.call());
    }

    @Test
    void aPoolThatPreparesItsConnectionsIsRefused() throws Exception {
        JedisPool pool = own(new JedisPool(Server.HOST, server().port()) {
            @Override
            public Jedis getResource() {
                Jedis jedis = super.getResource();
                jedis.select(3);
                return jedis;
            }
        });
        assertContains("plain client", assertThrows(IllegalArgumentException.class, () -> JedisLockfence.create(pool)));
    }

    private static void exhaust(Pool<?> pool) {
        for (int number = 0; number < pool.getMaxTotal(); number++) {
            pool.getResource();
        }
    }

    private void assertLocksWork(Lockfence locks, Server server) throws Exception {
        own(locks);
        server.occupy("{a}");
        Task<HeldLock> waiter = Task.start(() -> locks.acquire("{a}", LONG));
        eventually(() -> server.count("{a}", "waiters") == 1);
        assertFalse(Task.start(locks.getLock("{a}")::tryLock).result());
        server.vacate("{a}");
        HeldLock lock = waiter.result();
        assertEquals(1L, Task.start(() -> lock.call("INCR", "{a}n")).result());
        assertTrue(Task.start(() -> lock.extend(LONG)).result());
        Task.run(lock::close).result();
        assertEquals(0, server.count("{a}", "holders"));
    }
}
