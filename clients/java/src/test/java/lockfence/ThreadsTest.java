package lockfence;

import static lockfence.kit.Checks.eventually;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.lang.management.ManagementFactory;
import java.lang.management.ThreadMXBean;
import java.lang.ref.WeakReference;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Set;
import java.util.TreeSet;
import java.util.logging.Level;
import java.util.logging.Logger;
import lockfence.conformance.Clients;
import lockfence.conformance.JedisClients;
import lockfence.kit.EachDriver;
import lockfence.kit.Programs;
import lockfence.kit.Scenario;
import lockfence.kit.Server;
import org.junit.jupiter.api.Test;
import redis.clients.jedis.Jedis;
import redis.clients.jedis.UnifiedJedis;

class ThreadsTest extends Scenario {
    @EachDriver
    void threadsStayFewWhileTheServerOfManyLocksStalls(String driver) throws Exception {
        String port = String.valueOf(server().port());
        String output = Programs.run(
                Programs.ROOT, Programs.java(path -> !path.contains("logback"), Holder.class.getName(), driver, port));
        // Warnings about the lost locks can follow while the process exits.
        assertTrue(output.lines().anyMatch("few threads"::equals), output);
        assertTrue(output.lines().anyMatch("new kinds of thread: []"::equals), output);
    }

    /** A process of its own, so that no other test's threads count. */
    static final class Holder {
        private static final Logger LOG = Logger.getLogger("lockfence");

        private static final Set<String> RELEASED_THREADS = Set.of(
                "lockfence-timer", "lockfence-timeouts", "lockfence-worker", "lockfence-courier", "lockfence-log");

        public static void main(String[] arguments) throws Exception {
            LOG.setLevel(Level.OFF);
            Lockfence locks = Clients.connect(arguments[0], "single", List.of(arguments[1]))
                    .locks();
            List<HeldLock> held = new ArrayList<>();
            for (int number = 0; number < 500; number++) {
                held.add(locks.acquire("lock" + number, LONG.ttl(Duration.ofSeconds(5))));
            }
            ThreadMXBean threads = ManagementFactory.getThreadMXBean();
            int before = threads.getThreadCount();
            threads.resetPeakThreadCount();
            try (var admin = new Jedis(Server.HOST, Integer.parseInt(arguments[1]))) {
                admin.clientPause(HOUR.toMillis());
            }
            Set<String> newKinds = new TreeSet<>();
            eventually(() -> {
                newKinds.addAll(newKindsOfThread());
                return held.stream().noneMatch(HeldLock::isHeld);
            });
            System.out.println("new kinds of thread: " + newKinds);
            int added = threads.getPeakThreadCount() - before;
            System.out.println(added < 60 ? "few threads" : added + " more threads");
            System.exit(0);
        }

        private static List<String> newKindsOfThread() {
            return Thread.getAllStackTraces().keySet().stream()
                    .map(Thread::getName)
                    .filter(name -> name.startsWith("lockfence") && !RELEASED_THREADS.contains(name))
                    .toList();
        }
    }

    @Test
    void theTimerOfAnUnclosedLockfenceDoesNotKeepItsClientInMemory() throws Exception {
        String port = String.valueOf(server().port());
        Programs.run(Programs.ROOT, Programs.java(path -> true, ForgetfulJob.class.getName(), port));
    }

    /** Closes its client, but not its {@code Lockfence}. */
    static final class ForgetfulJob {
        public static void main(String[] arguments) throws Exception {
            WeakReference<UnifiedJedis> client = run(Integer.parseInt(arguments[0]));
            eventually(() -> {
                System.gc();
                return client.refersTo(null);
            });
        }

        private static WeakReference<UnifiedJedis> run(int port) {
            try (UnifiedJedis client = JedisClients.single(port)) {
                JedisLockfence.create(client)
                        .tryAcquire("a", LONG)
                        .orElseThrow()
                        .close();
                return new WeakReference<>(client);
            }
        }
    }
}
