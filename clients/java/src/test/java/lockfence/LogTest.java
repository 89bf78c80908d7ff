package lockfence;

import static lockfence.kit.Checks.assertContains;
import static lockfence.kit.Checks.eventually;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.time.Duration;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.function.Consumer;
import java.util.logging.Logger;
import lockfence.conformance.Clients;
import lockfence.kit.EachDriver;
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
        for (String words : List.of("was not released", "still waiting", "is lost")) {
            assertTrue(output.contains(words), output);
        }
    }

    @EachDriver
    void aWorkingLogKeepsItsSettingsAndContextAndNoThreadRemains(String driver) throws Exception {
        String port = String.valueOf(server().port());
        Programs.run(
                Programs.ROOT, Programs.java(path -> !path.contains("logback"), Service.class.getName(), driver, port));
    }

    /** Sets up the logger without keeping it. Its log is slow, and notes the thread of each line. */
    static final class Service {
        private static final Duration LONGEST_DELAY = Duration.ofMillis(250);
        private static final Map<String, Thread> LINES = new ConcurrentHashMap<>();

        public static void main(String[] arguments) throws Exception {
            try (Clients clients = Clients.connect(arguments[0], "single", List.of(arguments[1]));
                    Jedis admin = new Jedis(Server.HOST, Integer.parseInt(arguments[1]))) {
                Logger.getLogger("lockfence").setFilter(entry -> {
                    Deadline.after(Duration.ofMillis(50)).sleepUninterruptibly();
                    LINES.put(entry.getMessage(), Thread.currentThread());
                    return false;
                });
                System.gc();
                warnsOnTheCallersThread(clients.locks(), admin);
                logsALossBeforeItTellsOfIt(clients.locks(), admin);
                clients.locks().acquire("lost at the close", LONG);
            }
            eventually(() -> Thread.getAllStackTraces().keySet().stream()
                    .noneMatch(thread -> thread.getName().matches("(lockfence|CompletableFuture|ForkJoin).*")));
        }

        private static void warnsOnTheCallersThread(Lockfence locks, Jedis admin) throws Exception {
            locks.acquire("odd ", LONG).close();
            assertEquals(Optional.of(Thread.currentThread()), threadOf("white space"));

            admin.configSet("min-replicas-to-write", "1");
            Task<HeldLock> waiter = Task.start(() -> locks.acquire("awaited", LONG));
            // On a busy machine, an earlier request can time out and cause the same warning for another lock.
            String warning = "still waiting for lock \"awaited\"";
            eventually(() -> threadOf(warning).isPresent());
            admin.configSet("min-replicas-to-write", "0");
            waiter.result().close();
            assertEquals(Optional.of(waiter.thread()), threadOf(warning));
        }

        private static void logsALossBeforeItTellsOfIt(Lockfence locks, Jedis admin) throws Exception {
            Map<String, Consumer<HeldLock>> waysToHear = Map.of(
                    "by close",
                    lock -> assertThrows(LockLostException.class, lock::close),
                    "by write",
                    lock -> assertThrows(FencedException.class, () -> lock.write("key", 1)),
                    "by isHeld",
                    Service::poll,
                    "by onLoss",
                    Service::listen);
            for (var way : waysToHear.entrySet()) {
                Log.written(HOUR).join();
                Deadline stalled = Deadline.after(LONGEST_DELAY);
                HeldLock lock = locks.acquire(way.getKey(), LONG.maxHold(Duration.ofMillis(50)));
                admin.del(way.getKey());
                way.getValue().accept(lock);
                assertTrue(threadOf(way.getKey()).isPresent() || stalled.hasPassed(), way.getKey());
            }
        }

        private static void poll(HeldLock lock) {
            while (lock.isHeld()) {
                Thread.onSpinWait();
            }
        }

        private static void listen(HeldLock lock) {
            CompletableFuture<LockLostException> heard = new CompletableFuture<>();
            lock.onLoss(heard::complete);
            assertContains("is lost", heard.join());
        }

        private static Optional<Thread> threadOf(String words) {
            return LINES.keySet().stream()
                    .filter(line -> line.contains(words))
                    .findAny()
                    .map(LINES::get);
        }
    }

    /** A process of its own, because all tests share the log. With Lettuce, one thread reads the replies of all locks. */
    static final class Holder {
        private static final Logger LOG = Logger.getLogger("lockfence");
        private static final List<Thread> STALLED = new CopyOnWriteArrayList<>();

        public static void main(String[] arguments) throws Exception {
            CompletableFuture<Boolean> flows = new CompletableFuture<>();
            List<String> lines = new CopyOnWriteArrayList<>();
            LOG.setFilter(entry -> {
                if (isUnplannedOutage(entry.getMessage())) {
                    return false;
                }
                STALLED.add(Thread.currentThread());
                return flows.join() && lines.add(entry.getMessage());
            });
            try (Clients clients = Clients.connect("lettuce", "single", List.of(arguments[0]));
                    Jedis admin = new Jedis(Server.HOST, Integer.parseInt(arguments[0]))) {
                provokeWarnings(clients.locks(), admin);
            }
            try (Clients clients = Clients.connect("lettuce", "single", List.of(arguments[0]));
                    Jedis admin = new Jedis(Server.HOST, Integer.parseInt(arguments[0]))) {
                Task<HeldLock> stuck = overtakeAWaiterThatLogs(clients.locks(), admin);
                flows.complete(true);
                stuck.result().close();
            }
            eventually(() -> lines.stream().anyMatch(line -> line.contains("is lost")));
            System.out.println(lines);
            System.exit(0);
        }

        /** On a busy machine, a request can time out. That warning would stall the thread that must unblock the log. */
        private static boolean isUnplannedOutage(String line) {
            return line.startsWith("still waiting") && !line.contains("NOREPLICAS");
        }

        private static Task<HeldLock> overtakeAWaiterThatLogs(Lockfence locks, Jedis admin) throws Exception {
            admin.configSet("min-replicas-to-write", "1");
            Task<HeldLock> stuck = Task.start(() -> locks.acquire("awaited", LONG));
            eventually(() -> STALLED.contains(stuck.thread()));
            admin.configSet("min-replicas-to-write", "0");
            locks.acquire("awaited", LONG).close();
            return stuck;
        }

        private static void provokeWarnings(Lockfence locks, Jedis admin) throws Exception {
            HeldLock held = locks.acquire("held", LONG);

            admin.aclSetUser("default", "-lock.release");
            locks.acquire("unreleased", LONG).close();

            HeldLock rival = locks.acquire("second", LONG);
            Task<HeldLock> waiter = Task.start(() -> locks.acquireAll(List.of("first", "second"), LONG));
            eventually(() -> locks.info("second").orElseThrow().waiters() == 1);
            admin.configSet("min-replicas-to-write", "1");
            eventually(() -> admin.info("errorstats").contains("NOREPLICAS"));
            admin.configSet("min-replicas-to-write", "0");
            admin.aclSetUser("default", "+lock.release");
            rival.close();
            waiter.result().check();

            admin.set("held", "overwritten");
            eventually(() -> !held.isHeld());
        }
    }
}
