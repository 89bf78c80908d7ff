package lockfence;

import static lockfence.kit.Checks.eventually;
import static org.junit.jupiter.api.Assertions.assertEquals;

import io.lettuce.core.ClientOptions;
import io.lettuce.core.RedisClient;
import io.lettuce.core.RedisURI;
import java.nio.file.Files;
import java.util.List;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.logging.Logger;
import lockfence.kit.Checks;
import lockfence.kit.EachDriver;
import lockfence.kit.Programs;
import lockfence.kit.Scenario;
import lockfence.kit.Server;
import org.junit.jupiter.api.Test;

/** Failovers in which the former primary still answers. clients/conformance has the others. */
class FailoverTest extends Scenario {
    private static final Logger LOG = Logger.getLogger("lockfence");

    @EachDriver
    void writesFollowTheSentinels(String driver) throws Exception {
        // Without SLAVEOF, the sentinel can neither demote this server nor disconnect its clients.
        Server former = server("--rename-command", "SLAVEOF", "", "--repl-diskless-sync-delay", "0");
        Server replica = server("--replicaof", Server.HOST, String.valueOf(former.port()));
        // By default, the former primary would refuse the writes that must not reach it.
        for (Server server : List.of(former, replica)) {
            server.send("CONFIG", "SET", "lockfence.replica-wait-ms", 0);
        }
        eventually(() -> replica.send("INFO", "replication").toString().contains("master_link_status:up"));
        Server sentinel = own(Server.sentinelOf(former));
        HeldLock lock = connect(driver, "sentinel", sentinel.port()).acquire("a", LONG);
        eventually(() -> replica.count("a", "holders") == 1);
        awaitSubscriber(sentinel);
        eventually(() -> succeeds(() -> sentinel.send("SENTINEL", "FAILOVER", "main")));
        // The replica is not asked: the promotion closes its clients' connections.
        List<String> promoted = List.of(Server.HOST, String.valueOf(replica.port()));
        eventually(() -> promoted.equals(sentinel.send("SENTINEL", "GET-MASTER-ADDR-BY-NAME", "main")));
        eventually(() -> succeeds(() -> lock.write("key", "new")) && "new".equals(replica.send("GET", "key")));
        lock.close();
        assertEquals(0, replica.count("a", "holders"));
    }

    @Test
    void theManualsUserForSentinelsCanFailOver() throws Exception {
        String manual = Files.readString(Programs.ROOT.resolve("docs/permissions.md"));
        String rules = "sentinel on >secret " + manual.replaceFirst("(?s).*`(&__sentinel__.*?)`.*", "$1");
        Server former = server("--repl-diskless-sync-delay", "0");
        Server replica = server("--replicaof", Server.HOST, String.valueOf(former.port()));
        for (Server server : List.of(former, replica)) {
            server.send("ACL", (Object[]) ("SETUSER " + rules).split(" ", -1));
        }
        eventually(() -> former.statistic("connected_slaves:") == 1);
        Server sentinel = own(Server.sentinelOf(former));
        sentinel.send("SENTINEL", "SET", "main", "auth-user", "sentinel", "auth-pass", "secret");
        // Before the failover, which closes these connections.
        eventually(() -> replica.send("CLIENT", "LIST").toString().contains(" user=sentinel "));
        eventually(() -> succeeds(() -> sentinel.send("SENTINEL", "FAILOVER", "main")));
        List<String> promoted = List.of(Server.HOST, String.valueOf(replica.port()));
        eventually(() -> promoted.equals(sentinel.send("SENTINEL", "GET-MASTER-ADDR-BY-NAME", "main")));
        assertEquals(List.of(), replica.send("ACL", "LOG"));
    }

    @Test
    void aSentinelIsHeardAgainAlthoughLettuceDoesNotReconnect() throws Exception {
        Server sentinel = own(Server.sentinelOf(server()));
        RedisClient client = own(RedisClient.create(
                RedisURI.Builder.sentinel(Server.HOST, sentinel.port(), "main").build()));
        client.setOptions(ClientOptions.builder().autoReconnect(false).build());
        own(LettuceLockfence.create(client)).acquire("a", LONG);
        awaitSubscriber(sentinel);
        assertEquals(1L, sentinel.send("CLIENT", "KILL", "TYPE", "pubsub"));
        awaitSubscriber(sentinel);
    }

    @EachDriver
    void clusterDownMakesTheClientReadTheSlotsAgain(String driver) throws Exception {
        List<Server> nodes = cluster();
        Server former = nodes.get(0);
        Server next = nodes.get(1);
        Lockfence locks = connect(driver, "cluster", next.port());
        Object slot = former.send("CLUSTER", "KEYSLOT", "{d}");
        Object nextId = next.send("CLUSTER", "MYID");
        former.send("CLUSTER", "FORGET", nextId);
        next.send("CLUSTER", "SETSLOT", slot, "NODE", nextId);
        eventually(() -> former.send("CLUSTER", "INFO").toString().contains("cluster_state:fail"));
        locks.acquire("{d}", LONG.maxWait(Checks.PATIENCE));
        assertEquals(1, next.count("{d}", "holders"));
    }

    @Test
    void aSentinelsUserThatCannotSubscribeIsNamed() throws Exception {
        Server sentinel = own(Server.sentinelOf(server()));
        sentinel.send("ACL", "SETUSER", "default", "-subscribe");
        List<String> warnings = new CopyOnWriteArrayList<>();
        LOG.setFilter(entry -> warnings.add(entry.getMessage()));
        own(() -> LOG.setFilter(null));
        connect("lettuce", "sentinel", sentinel.port());
        eventually(() -> warnings.stream().anyMatch(text -> text.contains(sentinel.port() + ", so a former primary")));
    }
}
