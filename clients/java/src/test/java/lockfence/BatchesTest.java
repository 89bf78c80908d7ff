package lockfence;

import static lockfence.kit.Checks.assertContains;
import static lockfence.kit.Checks.eventually;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertInstanceOf;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.CountDownLatch;
import java.util.stream.IntStream;
import lockfence.kit.EachDriver;
import lockfence.kit.Proxy;
import lockfence.kit.Scenario;
import lockfence.kit.Server;
import lockfence.kit.Task;
import org.junit.jupiter.api.Test;

/** While all locks are free, the batches begin at the locks 1, 3, 7, 15, 31 and 63. */
class BatchesTest extends Scenario {
    @EachDriver
    void aGroupSendsABatchWithoutWaitingForItsReplies(String driver) throws Exception {
        Server server = server();
        Proxy proxy = own(new Proxy(server));
        Lockfence locks = connect(driver, "single", proxy.port());
        CountDownLatch grants = proxy.holdRepliesFrom("item63");
        Task<HeldLock> group = Task.start(() -> locks.acquireAll(items(0, 100), LONG));
        eventually(() -> server.count("item99", "holders") == 1);
        CountDownLatch renewals = proxy.holdRepliesFrom("LOCK.EXTEND");
        grants.countDown();
        eventually(() -> server.statistic("cmdstat_lock.extend:calls=") >= 99);
        renewals.countDown();

        HeldLock held = group.result();
        CountDownLatch releases = proxy.holdRepliesFrom("LOCK.RELEASE");
        Task<?> closing = Task.run(held::close);
        eventually(() -> server.count("item00", "holders") == 0);
        releases.countDown();
        closing.result();
        assertEquals(List.of(), heldOf(server, items(0, 100)));
    }

    @EachDriver
    void aGroupWaitsWithoutItsLaterLocks(String driver) throws Exception {
        Server server = server();
        Lockfence locks = connect(driver, server);
        server.occupy("item04");
        Task<HeldLock> group = Task.start(() -> locks.acquireAll(items(0, 10), LONG.holdAtLeast(HOUR)));
        eventually(() -> server.count("item04", "waiters") == 1);
        assertEquals(items(0, 5), heldOf(server, items(0, 10)));
        server.send("LOCK.BREAK", "item02");
        server.vacate("item04");
        assertEquals(group.result().token("item02"), server.count("item02", "token"));
        assertEquals(items(0, 10), heldOf(server, items(0, 10)));
    }

    @EachDriver
    void aBatchThatGoesWrongLeavesNoLease(String driver) throws Exception {
        Server server = server();
        Proxy proxy = own(new Proxy(server));
        Lockfence locks = connect(driver, "single", proxy.port());
        List<String> names = items(0, 10);

        server.send("SET", "item04", "data");
        assertContains("item04", assertThrows(LockfenceException.class, () -> locks.acquireAll(names, LONG)));
        server.send("DEL", "item04");
        assertEquals(List.of(), heldOf(server, names));

        proxy.loseReplyOf("item05");
        locks.acquireAll(names, LONG).close();
        eventually(() -> heldOf(server, names).isEmpty());

        CountDownLatch replies = proxy.holdRepliesFrom("item03");
        Task<HeldLock> group = Task.start(() -> locks.acquireAll(names, LONG));
        eventually(() -> server.count("item06", "holders") == 1);
        group.thread().interrupt();
        replies.countDown();
        assertInstanceOf(InterruptedException.class, group.failure());
        eventually(() -> heldOf(server, names).isEmpty());
    }

    @EachDriver
    void aGroupSpansAClusterAndReportsALossAtItsRelease(String driver) throws Exception {
        List<Server> nodes = cluster();
        Lockfence locks = connect(driver, "cluster", nodes.get(0).port());
        List<String> names = List.of("1{a}", "2{b}", "3{a}", "4{b}", "5{a}", "6{b}", "7{a}");
        HeldLock group = locks.acquireAll(names, LONG);
        assertEquals(1L, nodes.get(1).send("LOCK.BREAK", "4{b}"));
        assertContains("4{b}", assertThrows(LockLostException.class, group::close));
        assertTrue(locks.acquireAll(names, LONG.maxWait(Duration.ZERO)).isHeld());
    }

    @Test
    void overlappingGroupsAllFinish() throws Exception {
        Server server = server();
        List<Lockfence> clients = List.of(connect("lettuce", server), connect("jedis", server));
        List<Task<?>> workers = new ArrayList<>();
        for (int number = 0; number < 4; number++) {
            Lockfence locks = clients.get(number % 2);
            List<String> names = items(2 * number, 2 * number + 10);
            workers.add(Task.start(() -> {
                for (int round = 0; round < 10; round++) {
                    locks.acquireAll(names, LONG).close();
                }
                return null;
            }));
        }
        for (Task<?> worker : workers) {
            worker.result();
        }
        assertEquals(List.of(), heldOf(server, items(0, 16)));
    }

    private static List<String> items(int from, int to) {
        return IntStream.range(from, to).mapToObj("item%02d"::formatted).toList();
    }

    private static List<String> heldOf(Server server, List<String> names) {
        return names.stream().filter(name -> server.count(name, "holders") > 0).toList();
    }
}
