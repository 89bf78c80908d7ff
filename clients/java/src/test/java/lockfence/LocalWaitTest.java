package lockfence;

import static lockfence.kit.Checks.eventually;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.Callable;
import lockfence.kit.EachDriver;
import lockfence.kit.Relay;
import lockfence.kit.Scenario;
import lockfence.kit.Server;
import lockfence.kit.Task;

/** The time in a local queue reaches the server also for callers that are not readers. */
class LocalWaitTest extends Scenario {
    private static final long IN_LINE_MS = 50;

    private record Report(String owner, long waitedMs) {}

    @EachDriver
    void eachOwnerReportsItsTimeInTheLocalQueueOnce(String driver) throws Exception {
        Server server = server("--slowlog-log-slower-than", "0", "--slowlog-max-len", "100000");
        Lockfence locks = connect(driver, server);
        for (Callable<?> turn : List.of(acquiring(locks, LONG), acquiring(locks, LONG.limit(3)), locking(locks))) {
            server.send("SLOWLOG", "RESET");
            serveALine(server, turn);
            List<Report> reports = reportsTo(server);
            assertTrue(reports.size() >= 3, reports::toString); // an invitation has an owner of its own
            assertEquals(
                    reports.size(),
                    reports.stream().map(Report::owner).distinct().count());
            assertTrue(reports.stream().allMatch(report -> report.waitedMs >= IN_LINE_MS), reports::toString);
        }
    }

    @EachDriver
    void aQueueStopsSendingWaitedToAModuleThatRefusesIt(String driver) throws Exception {
        Server server = server();
        Relay relay = own(new Relay(server));
        relay.refuse("WAITED", "ERR WAITED needs SHARED");
        Lockfence locks = connect(driver, "single", relay.port());
        // Each new queue tries again, because the server may have been upgraded.
        for (Callable<?> turn : List.of(acquiring(locks, LONG), locking(locks), acquiring(locks, LONG))) {
            int before = relay.refusals();
            serveALine(server, turn);
            assertEquals(before + 1, relay.refusals());
        }
    }

    private static Callable<?> acquiring(Lockfence locks, LockOptions options) {
        return () -> {
            locks.acquire("a", options).close();
            return null;
        };
    }

    private static Callable<?> locking(Lockfence locks) {
        return () -> {
            FencedLock lock = locks.getLock("a", LONG);
            lock.lock();
            try {
                return lock.token();
            } finally {
                lock.unlock();
            }
        };
    }

    /** Lets four waiters through, of which the last three have stood in line. */
    private static void serveALine(Server server, Callable<?> turn) throws Exception {
        server.occupy("a");
        List<Task<?>> waiters = new ArrayList<>();
        for (int number = 0; number < 4; number++) {
            Task<?> waiter = Task.start(turn);
            eventually(() -> server.count("a", "waiters") == 1 && waiter.isWaitingOrDone());
            waiters.add(waiter);
        }
        Thread.sleep(IN_LINE_MS);
        server.vacate("a");
        for (Task<?> waiter : waiters) {
            waiter.result();
        }
    }

    private static List<Report> reportsTo(Server server) {
        List<Report> reports = new ArrayList<>();
        for (Object entry : (List<?>) server.send("SLOWLOG", "GET", -1)) {
            List<?> words = (List<?>) ((List<?>) entry).get(3);
            int place = words.indexOf("WAITED");
            if (place >= 0) {
                reports.add(new Report((String) words.get(2), Long.parseLong((String) words.get(place + 1))));
            }
        }
        return reports;
    }
}
