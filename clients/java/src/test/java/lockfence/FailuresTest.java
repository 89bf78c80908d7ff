package lockfence;

import static lockfence.kit.Checks.eventually;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.net.InetAddress;
import java.net.InetSocketAddress;
import java.net.Socket;
import java.time.Duration;
import java.time.Instant;
import java.util.List;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.TimeUnit;
import java.util.logging.Logger;
import lockfence.conformance.Clients;
import lockfence.kit.EachDriver;
import lockfence.kit.Programs;
import lockfence.kit.Scenario;
import lockfence.kit.Server;
import lockfence.kit.Task;
import net.javacrumbs.shedlock.core.LockConfiguration;
import org.junit.jupiter.api.function.Executable;
import redis.clients.jedis.Jedis;

class FailuresTest extends Scenario {
    @EachDriver
    void aFailedAcquireIsLoggedOnceForEachCause(String driver) throws Exception {
        // A bound socket refuses connections. Unlike the port of a killed server, no other test can take its port.
        Socket dead = own(new Socket());
        dead.bind(new InetSocketAddress(InetAddress.getLoopbackAddress(), 0));
        List<String> command = Programs.java(
                path -> !path.contains("logback"),
                Jobs.class.getName(),
                driver,
                String.valueOf(server().port()),
                String.valueOf(own(Server.start()).port()),
                String.valueOf(dead.getLocalPort()));
        Programs.run(Programs.ROOT, command);
    }

    /** A process of its own, because the limit on warnings is process-wide. Its log throws on every line. */
    static final class Jobs {
        private static final Logger LOG = Logger.getLogger("lockfence");
        private static final List<String> LINES = new CopyOnWriteArrayList<>();
        private static final LockOptions SECRET = LONG.holder("secret");

        public static void main(String[] arguments) throws Exception {
            LOG.setFilter(entry -> {
                if (entry.getMessage().contains("could not be acquired")) {
                    LINES.add(entry.getMessage());
                }
                throw new IllegalStateException("the log is broken");
            });
            String driver = arguments[0];
            Lockfence withoutServer = connect(driver, arguments[3]);
            Task<HeldLock> endless = Task.start(() -> withoutServer.acquire("endless", SECRET));

            Lockfence locks = connect(driver, arguments[1]);
            try (Jedis admin = new Jedis(Server.HOST, Integer.parseInt(arguments[1]))) {
                staysQuiet(locks, admin);
                namesEachRefusal(locks, admin);
            }
            for (String job : List.of("first", "second")) {
                Lockfence withoutModule = connect(driver, arguments[2]);
                assertThrows(LockfenceException.class, () -> withoutModule.acquire(job, SECRET));
            }
            assertOneLine("first", "module");
            assertEquals(List.of(), linesAbout("second"));

            eventually(() -> linesAbout("endless").toString().contains("Connection refused"));
            assertOneLine("endless", "Connection refused");
            assertTrue(linesAbout("endless").get(0).contains("keeps trying"));
            assertFalse(endless.future().isDone());
            assertFalse(LINES.toString().contains("secret"), LINES.toString());
            System.exit(0);
        }

        private static void staysQuiet(Lockfence locks, Jedis admin) throws Exception {
            locks.acquire("quiet", LONG);
            assertTrue(locks.tryAcquire("quiet").isEmpty());
            assertFalse(locks.getLock("quiet").tryLock(50, TimeUnit.MILLISECONDS));
            admin.configSet("lockfence.min-ttl-ms", "100");
            assertThrows(LockfenceException.class, () -> locks.tryAcquire("quiet", LONG.ttl(Duration.ofMillis(1))));

            admin.configSet("min-replicas-to-write", "1");
            Task<HeldLock> survivor = Task.start(() -> locks.acquire("blip", LONG));
            eventually(() -> admin.info("errorstats").contains("NOREPLICAS"));
            admin.configSet("min-replicas-to-write", "0");
            survivor.result().close();
            assertEquals(List.of(), linesAbout("quiet"));
            assertEquals(List.of(), linesAbout("blip"));
        }

        private static void namesEachRefusal(Lockfence locks, Jedis admin) {
            admin.configSet("maxmemory", "1");
            var job = new LockConfiguration(Instant.now(), "job", HOUR, Duration.ZERO);
            assertLogs("job", "OOM", () -> new LockfenceLockProvider(locks).lock(job));
            admin.configSet("maxmemory", "0");

            admin.configSet("min-replicas-to-write", "1");
            FencedLock lock = new LockfenceLockRegistry(locks, "app").obtain("a");
            assertLogs("app:a", "NOREPLICAS", () -> lock.tryLock(50, TimeUnit.MILLISECONDS));
            admin.configSet("min-replicas-to-write", "0");

            admin.aclSetUser("default", "resetkeys", "~allowed");
            assertLogs("denied", "NOPERM", () -> locks.acquireAll(List.of("allowed", "denied"), SECRET));
            assertThrows(LockfenceException.class, () -> locks.tryAcquire("also denied"));
            assertEquals(List.of(), linesAbout("also denied"));
        }

        private static void assertLogs(String name, String cause, Executable acquire) {
            Log.written(HOUR).join();
            Deadline stalled = Deadline.after(Duration.ofSeconds(1));
            assertThrows(LockfenceException.class, acquire);
            assertTrue(!linesAbout(name).isEmpty() || stalled.hasPassed(), "the call returned before its warning");
            assertOneLine(name, cause);
        }

        private static void assertOneLine(String name, String words) {
            Log.written(HOUR).join();
            assertEquals(
                    1,
                    linesAbout(name).stream()
                            .filter(line -> line.contains(words))
                            .count(),
                    LINES.toString());
        }

        private static List<String> linesAbout(String name) {
            return LINES.stream()
                    .filter(line -> line.contains("lock " + Names.quoted(name)))
                    .toList();
        }

        private static Lockfence connect(String driver, String port) {
            return Clients.connect(driver, "single", List.of(port)).locks();
        }
    }
}
