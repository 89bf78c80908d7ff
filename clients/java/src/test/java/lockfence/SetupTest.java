package lockfence;

import static lockfence.kit.Checks.assertContains;
import static lockfence.kit.Checks.eventually;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertThrowsExactly;
import static org.junit.jupiter.api.Assertions.assertTrue;
import static org.junit.jupiter.api.Assumptions.assumeTrue;

import io.lettuce.core.RedisClient;
import io.lettuce.core.resource.ClientResources;
import java.nio.file.Path;
import java.time.Duration;
import java.util.List;
import lockfence.conformance.Clients;
import lockfence.conformance.JedisClients;
import lockfence.kit.EachDriver;
import lockfence.kit.MultiDatabase;
import lockfence.kit.Programs;
import lockfence.kit.Relay;
import lockfence.kit.Scenario;
import lockfence.kit.Server;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.function.Executable;
import org.junit.jupiter.api.io.TempDir;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;
import org.springframework.data.redis.connection.RedisStaticMasterReplicaConfiguration;
import org.springframework.data.redis.connection.lettuce.LettuceConnectionFactory;

/** A mistake in a program's setup is named, and ends a wait that would outlast an outage. */
class SetupTest extends Scenario {
    private static final LockOptions PATIENT = LONG.maxWait(Duration.ofSeconds(30));

    @EachDriver
    void aMissingModule(String driver) throws Exception {
        Server plain = own(Server.start());
        assertNames("module", () -> connect(driver, plain));
    }

    @EachDriver
    void thePlainAddressOfASentinel(String driver) throws Exception {
        Server sentinel = own(Server.sentinelOf(server()));
        assertNames("name the sentinels", () -> connect(driver, sentinel));
    }

    @EachDriver
    void aNameThatHoldsOtherData(String driver) throws Exception {
        Server server = server();
        server.send("SET", "a", "text");
        assertNames("choose another name", () -> connect(driver, server).acquire("a", PATIENT));
    }

    @EachDriver
    void aModuleThatLacksAnOption(String driver) throws Exception {
        Relay relay = own(new Relay(server()));
        Lockfence locks = connect(driver, "single", relay.port());
        String error = "ERR unexpected argument \"KEEP\"";
        relay.replaceSuccess("KEEP", error, 2);
        assertEquals(
                error + ": this request needs a newer lockfence module (2.0.0 or later)",
                assertThrowsExactly(LockfenceException.class, () -> locks.acquire("a", PATIENT))
                        .getMessage());
        assertNames("newer lockfence module", () -> locks.acquire("b", PATIENT));

        HeldLock lock = locks.acquire("c", PATIENT);
        relay.replaceSuccess("FENCE.CALL", error, 1);
        var ofTheUsersCommand = assertThrows(LockfenceException.class, () -> lock.call("INCR", "n"));
        assertEquals(error, ofTheUsersCommand.getMessage());
    }

    @EachDriver
    void aMissingPassword(String driver) throws Exception {
        Server server = server("--requirepass", "secret");
        assertNames("NOAUTH", () -> connect(driver, server));
    }

    @ParameterizedTest
    @ValueSource(strings = {"cluster", "sentinel"})
    void aMissingPasswordOfTheFirstNodes(String topology) throws Exception {
        Server server = server("--requirepass", "secret");
        List<String> nodes = List.of(String.valueOf(server.port()));
        Lockfence locks = own(Clients.connect("lettuce", topology, nodes)).locks();
        assertNames("NOAUTH", () -> locks.acquire("a", PATIENT));
    }

    @EachDriver
    void anUntrustedCertificate(String driver, @TempDir Path folder) throws Exception {
        String request = "openssl req -x509 -newkey ed25519 -nodes -subj /CN=test -keyout key -out certificate";
        Programs.run(folder, List.of(request.split(" ", -1)));
        Server server = server("--tls-cert-file", folder + "/certificate", "--tls-key-file", folder + "/key");
        server.send("CONFIG", "SET", "port", 0, "tls-auth-clients", "no", "tls-port", server.port());
        String url = "rediss://" + Server.HOST + ":" + server.port();
        Lockfence locks = own(
                driver.equals("lettuce")
                        ? LettuceLockfence.create(own(RedisClient.create(url)))
                        : JedisLockfence.create(own(JedisClients.fromUrl(url))));
        assertNames("certificate", () -> locks.acquire("a", PATIENT));
    }

    @EachDriver
    void aClientForOneServerOnACluster(String driver) throws Exception {
        Lockfence locks = connect(driver, cluster().get(0));
        assertContains("client for clusters", assertThrows(UnavailableException.class, () -> locks.tryAcquire("{b}")));
    }

    @EachDriver
    void aMultiDatabaseClient(String driver) throws Exception {
        assumeTrue(JedisClients.HAS_BUILDERS, "the oldest drivers have no such client");
        Server server = server();
        Executable creation = driver.equals("lettuce")
                ? () -> LettuceLockfence.create(own(MultiDatabase.lettuce(server)))
                : () -> JedisLockfence.create(own(MultiDatabase.jedis(server)));
        assertContains("multi-database", assertThrows(IllegalArgumentException.class, creation));
    }

    @Test
    void aLettuceClientWithoutAUri() {
        Lockfence locks = own(LettuceLockfence.create(own(RedisClient.create())));
        assertNames("RedisURI", () -> locks.acquire("a"));
    }

    @Test
    void springsStaticListOfReplicas() throws Exception {
        var factory =
                new LettuceConnectionFactory(new RedisStaticMasterReplicaConfiguration(Server.HOST, server().port()));
        own(factory::destroy);
        Lockfence locks = own(SpringLockfence.create(factory));
        assertNames("master/replica", () -> locks.acquire("a"));
    }

    @Test
    void anOutageNamesItsInnermostCause() throws Exception {
        Server server = server();
        server.send("CONFIG", "SET", "port", 0);
        Lockfence locks = own(LettuceLockfence.create(own(RedisClient.create(urlOf(server)))));
        assertContains("refused", assertThrows(UnavailableException.class, () -> locks.tryAcquire("a")));
    }

    @ParameterizedTest
    @ValueSource(strings = {"lettuce-nioEventLoop", "renamed"})
    void aCallbackOfLettuceCanOnlyRelease(String threads) throws Exception {
        Server server = server();
        ClientResources resources = ClientResources.builder()
                .threadFactoryProvider(pool -> Background.daemons(threads))
                .build();
        own(() -> resources.shutdown().get());
        RedisClient client = own(RedisClient.create(resources, urlOf(server)));
        Lockfence locks = own(LettuceLockfence.create(client));
        HeldLock lock = locks.acquire("a", LONG);
        FencedLock reentrant = locks.getLock("c");
        assertTrue(reentrant.tryLock());
        List<Executable> blocking = List.of(
                reentrant::lock,
                () -> locks.tryAcquire("b"),
                () -> locks.info("a"),
                () -> lock.write("key", 1),
                lock::check);
        var callback = client.connect().async().blpop(0, "go").thenRun(() -> {
            blocking.forEach(call -> assertContains("event loop", assertThrows(IllegalStateException.class, call)));
            lock.close();
            locks.close();
        });
        server.send("RPUSH", "go", 1);
        callback.toCompletableFuture().get();
        eventually(() -> server.count("a", "holders") == 0);
        assertEquals(0L, server.send("EXISTS", "b", "key"));
    }

    private static String urlOf(Server server) {
        return "redis://" + Server.HOST + ":" + server.port();
    }

    private static void assertNames(String cause, Executable use) {
        assertContains(cause, assertThrowsExactly(LockfenceException.class, use));
    }
}
