package lockfence;

import static lockfence.kit.Checks.eventually;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.CountDownLatch;
import lockfence.kit.EachDriver;
import lockfence.kit.Proxy;
import lockfence.kit.Scenario;
import lockfence.kit.Server;
import lockfence.kit.Task;
import org.junit.jupiter.api.Test;

/** Readers and a semaphore's waiters that are in line in one process. */
class ReadersTest extends Scenario {
    @EachDriver
    void readersAskTogetherButDoNotPassALocalWriter(String driver) throws Exception {
        Server server = server();
        Proxy proxy = own(new Proxy(server));
        Lockfence locks = connect(driver, "single", proxy.port());
        server.occupy("a");
        List<Task<HeldLock>> readers = lineUp(locks, LONG.shared(), "early", 20);
        Task<HeldLock> writer = lineUp(locks, LONG, "writer", 1).get(0);
        List<Task<HeldLock>> late = lineUp(locks, LONG.shared(), "late", 2);

        CountDownLatch replies = proxy.holdRepliesFrom("early10");
        server.vacate("a");
        eventually(() -> server.count("a", "holders") > 11);
        replies.countDown();
        closeOnceAllHold(readers);
        writer.result().close();
        for (Task<HeldLock> reader : late) {
            assertTrue(writer.result().token() < reader.result().token());
        }
    }

    @Test
    void readersDoNotPassAWriterInAnotherProcess() throws Exception {
        Server server = server();
        server.occupy("a");
        List<Task<HeldLock>> readers = lineUp(connect("jedis", server), LONG.shared(), "reader", 5);
        eventually(() -> server.count("a", "waiters") == 1);
        Task<HeldLock> writer =
                lineUp(connect("jedis", server), LONG, "writer", 1).get(0);
        eventually(() -> server.count("a", "waiters") == 2);

        server.vacate("a");
        eventually(() -> readers.get(0).future().isDone() && server.count("a", "waiters") == 2);
        assertEquals(1, server.count("a", "holders"));
        readers.get(0).result().close();
        writer.result().close();
        closeOnceAllHold(readers.subList(1, readers.size()));
    }

    @Test
    void aFullSemaphoreGetsFewRequestsForEachGrant() throws Exception {
        Server server = server();
        Lockfence locks = connect("jedis", server);
        LockOptions permit = LONG.limit(2);
        locks.acquire("a", permit);
        HeldLock second = locks.acquire("a", permit);
        List<Task<?>> waiters = new ArrayList<>();
        for (int number = 0; number < 60; number++) {
            waiters.add(Task.start(() -> {
                locks.acquire("a", permit).close();
                return null;
            }));
        }
        eventually(() -> waiters.stream().allMatch(Task::isWaitingOrDone));
        server.send("CONFIG", "RESETSTAT");
        second.close();
        for (Task<?> waiter : waiters) {
            waiter.result();
        }
        long requests = server.statistic("cmdstat_lock.acquire:calls=");
        assertTrue(requests >= waiters.size() && requests < 6L * waiters.size(), requests + " requests");
    }

    @EachDriver
    void aLostReplyToAnInvitedReaderLeavesNoLease(String driver) throws Exception {
        Server server = server();
        Proxy proxy = own(new Proxy(server));
        Lockfence locks = connect(driver, "single", proxy.port());
        server.occupy("a");
        List<Task<HeldLock>> readers = lineUp(locks, LONG.shared(), "reader", 6);
        proxy.loseReplyOf("reader2");
        server.vacate("a");
        closeOnceAllHold(readers);
        eventually(() -> server.count("a", "holders") == 0);
    }

    private static List<Task<HeldLock>> lineUp(Lockfence locks, LockOptions options, String holder, int count)
            throws Exception {
        List<Task<HeldLock>> waiters = new ArrayList<>();
        for (int number = 0; number < count; number++) {
            LockOptions named = options.holder(holder + number);
            Task<HeldLock> waiter = Task.start(() -> locks.acquire("a", named));
            eventually(waiter::isWaitingOrDone);
            waiters.add(waiter);
        }
        return waiters;
    }

    private static void closeOnceAllHold(List<Task<HeldLock>> waiters) throws Exception {
        for (Task<HeldLock> waiter : waiters) {
            assertTrue(waiter.result().isHeld());
        }
        for (Task<HeldLock> waiter : waiters) {
            waiter.result().close();
        }
    }
}
