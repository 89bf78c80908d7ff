package lockfence;

import static lockfence.kit.Checks.assertContains;
import static lockfence.kit.Checks.eventually;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertInstanceOf;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import io.lettuce.core.ClientOptions;
import io.lettuce.core.RedisClient;
import io.lettuce.core.RedisURI;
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
import lockfence.kit.Tuned;
import lockfence.kit.Tuned.Option;
import org.junit.jupiter.api.Test;

/** While all locks are free, the batches begin at the locks 1, 3, 11, 43 and 171. */
class BatchesTest extends Scenario {
    @EachDriver
    void aGroupSendsABatchWithoutWaitingForItsReplies(String driver) throws Exception {
        Server server = server();
        Proxy proxy = own(new Proxy(server));
        Lockfence locks = connect(driver, "single", proxy.port());
        CountDownLatch grants = proxy.holdRepliesFrom("item043");
        Task<HeldLock> group = Task.start(() -> locks.acquireAll(items(0, 100), LONG));
        eventually(() -> server.count("item099", "holders") == 1);
        CountDownLatch renewals = proxy.holdRepliesFrom("LOCK.EXTEND");
        grants.countDown();
        eventually(() -> server.statistic("cmdstat_lock.extend:calls=") >= 99);
        renewals.countDown();

        HeldLock held = group.result();
        CountDownLatch releases = proxy.holdRepliesFrom("LOCK.RELEASE");
        Task<?> closing = Task.run(held::close);
        eventually(() -> server.count("item000", "holders") == 0);
        releases.countDown();
        closing.result();
        assertEquals(List.of(), heldOf(server, items(0, 100)));
        assertEquals(1, server.count("item099", "grants"));
    }

    @EachDriver
    void aBurstOfGroupsDoesNotDelayTheRenewalOfAnotherLock(String driver) throws Exception {
        Server server = server();
        Proxy proxy = own(new Proxy(server));
        Lockfence locks = connect(driver, "single", proxy.port());
        HeldLock first = locks.acquireAll(items(0, 100), LONG);
        HeldLock second = locks.acquireAll(items(100, 200), LONG);
        HeldLock bystander = locks.acquire("bystander", LONG.ttl(Duration.ofSeconds(2)));
        long renewals = server.statistic("cmdstat_lock.extend:calls=");

        CountDownLatch replies = proxy.holdRepliesFrom("LOCK.RELEASE");
        List<Task<?>> burst = List.of(Task.run(first::close), Task.run(second::close));
        eventually(() -> server.statistic("cmdstat_lock.extend:calls=") > renewals || !bystander.isHeld());
        replies.countDown();
        for (Task<?> closing : burst) {
            closing.result();
        }
        assertTrue(bystander.isHeld());
    }

    @EachDriver
    void aReleaseDoesNotWaitBehindPendingAcquires(String driver) throws Exception {
        Server server = server();
        Proxy proxy = own(new Proxy(server));
        Lockfence locks = own(new Tuned(driver, "single", Option.NO_TIMEOUT).connect(proxy.port()))
                .locks();
        takeAndRelease(locks, "connect");
        HeldLock held = locks.acquireAll(List.of("a", "b", "c"), LONG);

        // These requests use up Lettuce's turns for batches, and Jedis's turns for acquires.
        CountDownLatch replies = proxy.holdRepliesFrom("item043");
        List<Task<HeldLock>> pending = new ArrayList<>();
        pending.add(Task.start(() -> locks.acquireAll(items(0, 171), LONG)));
        eventually(() -> server.count("item170", "holders") == 1);
        int singleCount = driver.equals("lettuce") ? 3 : JedisDriver.MIN_WIDTH - 1;
        List<String> singles = IntStream.range(0, singleCount)
                .mapToObj("item043-%02d"::formatted)
                .toList();
        singles.forEach(name -> pending.add(Task.start(() -> locks.acquire(name, LONG))));
        eventually(() -> heldOf(server, singles).equals(singles));
        long token = server.count("item043", "token");

        Task<?> closing = Task.run(held::close);
        eventually(() -> server.count("a", "holders") == 0);
        long acquires = server.statistic("cmdstat_lock.acquire:calls=");
        replies.countDown();
        closing.result();
        assertEquals(1 + 3 + 171 + singleCount, acquires, "an acquire has timed out");
        assertEquals(token, pending.get(0).result().token("item043"));
    }

    @Test
    void aSmallGroupDoesNotWaitBehindManyBatches() throws Exception {
        Server server = server();
        Proxy proxy = own(new Proxy(server));
        Lockfence locks = connect("lettuce", "single", proxy.port());
        List<HeldLock> large = new ArrayList<>();
        for (int number = 0; number < 6; number++) {
            large.add(locks.acquireAll(items(128 * number, 128 * (number + 1)), LONG));
        }
        HeldLock small = locks.acquireAll(List.of("a", "b", "c"), LONG);

        CountDownLatch replies = proxy.holdRepliesFrom("LOCK.RELEASE");
        List<Task<?>> closing = new ArrayList<>();
        large.forEach(group -> closing.add(Task.run(group::close)));
        eventually(() -> closing.stream().allMatch(task -> task.thread().getState() == Thread.State.TIMED_WAITING));
        closing.add(Task.run(small::close));
        eventually(() -> server.count("c", "holders") == 0);
        long releases = server.statistic("cmdstat_lock.release:calls=");
        replies.countDown();
        for (Task<?> task : closing) {
            task.result();
        }
        assertTrue(releases <= 1 + 128 + 1, "a release has timed out");
    }

    @Test
    void aGroupAsksForOneLockAtATimeIfABatchCouldDoHarm() throws Exception {
        Server server = server();
        server.occupy("item001");
        RedisClient withShortQueue = own(RedisClient.create(RedisURI.create(Server.HOST, server.port())));
        withShortQueue.setOptions(ClientOptions.builder().requestQueueSize(100).build());
        Tuned withListener = new Tuned("lettuce", "single", Option.DELAYING_HOOK);
        for (Lockfence locks : List.of(
                own(LettuceLockfence.create(withShortQueue)),
                own(withListener.connect(server.port())).locks())) {
            Task<HeldLock> group = Task.start(() -> locks.acquireAll(items(0, 3), LONG));
            eventually(() -> server.count("item001", "waiters") == 1);
            group.thread().interrupt();
            assertInstanceOf(InterruptedException.class, group.failure());
            eventually(() -> server.count("item001", "waiters") == 0);
        }
        for (Lockfence impatient : List.of(connect("lettuce", server), connect("jedis", server))) {
            assertThrows(LockHeldException.class, () -> impatient.acquireAll(items(0, 3), LONG.maxWait(Duration.ZERO)));
        }
        assertEquals(0L, server.send("EXISTS", "item002"));
    }

    @EachDriver
    void aGroupInAClusterConfirmsItsLastLockAndReportsALossAtItsRelease(String driver) throws Exception {
        List<Server> nodes = cluster();
        Server slow = nodes.get(0);
        Server fast = nodes.get(1);
        Proxy proxy = own(new Proxy(slow));
        slow.send("CONFIG", "SET", "cluster-announce-port", proxy.port());
        eventually(() -> fast.send("CLUSTER", "NODES").toString().contains(":" + proxy.port() + "@"));
        Lockfence locks = connect(driver, "cluster", proxy.port());

        CountDownLatch replies = proxy.holdRepliesFrom("2{a}");
        Task<HeldLock> group = Task.start(() -> locks.acquireAll(List.of("1{a}", "2{a}", "3{b}"), LONG));
        eventually(() -> fast.count("3{b}", "holders") == 1);
        fast.send("LOCK.BREAK", "3{b}");
        replies.countDown();
        HeldLock held = group.result();
        assertEquals(1, fast.count("3{b}", "holders"));

        fast.send("LOCK.BREAK", "3{b}");
        assertContains("3{b}", assertThrows(LockLostException.class, held::close));
        assertEquals(List.of(), heldOf(slow, List.of("1{a}", "2{a}")));
    }

    private static List<String> items(int from, int to) {
        return IntStream.range(from, to).mapToObj("item%03d"::formatted).toList();
    }

    private static List<String> heldOf(Server server, List<String> names) {
        return names.stream().filter(name -> server.count(name, "holders") > 0).toList();
    }
}
