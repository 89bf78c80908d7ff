package lockfence;

import static lockfence.kit.Checks.eventually;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.logging.Logger;
import lockfence.conformance.Clients;
import lockfence.kit.Programs;
import lockfence.kit.Scenario;
import lockfence.kit.Server;
import lockfence.kit.Task;
import org.junit.jupiter.api.Test;
import redis.clients.jedis.Jedis;

class LogTest extends Scenario {
    @Test
    void aStalledLogHoldsNothingUpAndLosesNoLine() throws Exception {
        String port = String.valueOf(server().port());
        String output = Programs.run(
                Programs.ROOT, Programs.java(path -> !path.contains("logback"), Holder.class.getName(), port));
        for (String words : List.of("white space", "was not released", "still waiting", "is lost")) {
            assertTrue(output.contains(words), output);
        }
    }

    /** A process of its own, because all tests share the log. With Lettuce, one thread reads the replies of all locks. */
    static final class Holder {
        private static final Logger LOG = Logger.getLogger("lockfence");

        public static void main(String[] arguments) throws Exception {
            CompletableFuture<Boolean> flows = new CompletableFuture<>();
            List<String> lines = new CopyOnWriteArrayList<>();
            LOG.setFilter(entry -> flows.join() && lines.add(entry.getMessage()));
            try (Clients clients = Clients.connect("lettuce", "single", List.of(arguments[0]));
                    Jedis admin = new Jedis(Server.HOST, Integer.parseInt(arguments[0]))) {
                provokeWarnings(clients.locks(), admin);
            }
            flows.complete(true);
            eventually(() -> lines.stream().anyMatch(line -> line.contains("is lost")));
            System.out.println(lines);
            System.exit(0);
        }

        private static void provokeWarnings(Lockfence locks, Jedis admin) throws Exception {
            HeldLock held = locks.acquire("odd ", LONG);

            admin.aclSetUser("default", "-lock.release");
            locks.acquire("unreleased", LONG).close();

            admin.configSet("min-replicas-to-write", "1");
            Task<HeldLock> waiter = Task.start(() -> locks.acquire("awaited", LONG));
            eventually(() -> admin.info("errorstats").contains("NOREPLICAS"));
            admin.configSet("min-replicas-to-write", "0");
            waiter.result().check();

            admin.set("odd ", "overwritten");
            eventually(() -> !held.isHeld());
        }
    }
}
