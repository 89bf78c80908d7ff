package lockfence;

import static lockfence.kit.Checks.assertContains;
import static lockfence.kit.Checks.eventually;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.time.Duration;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.Executors;
import lockfence.kit.EachDriver;
import lockfence.kit.Proxy;
import lockfence.kit.Scenario;
import lockfence.kit.Server;
import lockfence.kit.Task;
import lockfence.kit.Tuned;
import org.junit.jupiter.api.Test;

class RenewalTest extends Scenario {
    @EachDriver
    void aLossComesWithItsReasonAlthoughAnotherListenerHangs(String driver) throws Exception {
        Server server = server();
        Lockfence locks = connect(driver, server);
        CompletableFuture<LockLostException> second = new CompletableFuture<>();
        CompletableFuture<LockLostException> first = new CompletableFuture<>();
        HeldLock lock = locks.acquire("first", LONG);
        lock.onLoss(loss -> {
            first.complete(loss);
            second.join();
        });
        locks.acquire("second", LONG).onLoss(second::complete);
        server.send("LOCK.BREAK", "first");
        assertContains("lock \"first\" is lost: the server no longer has its lease", first.get());
        server.send("SET", "second", "overwritten");
        assertContains("WRONGTYPE", second.get());
        assertEquals(Duration.ZERO, lock.remaining());
        assertThrows(LockLostException.class, lock::close);
        lock.close();
    }

    @EachDriver
    void thousandsOfLocksAreCheckedLessOften(String driver) throws Exception {
        int count = 3000;
        Server server = server();
        Lockfence locks = connect(driver, server);
        HeldLock first = locks.acquire("first", LONG);
        for (int number = 1; number < count; number++) {
            locks.acquire("lock " + number, LONG);
        }
        // Each lock may have had one check under way. Beyond those, some lock must be checked twice.
        Deadline began = Deadline.now();
        long earlier = server.statistic("cmdstat_fence.check:calls=");
        eventually(() -> server.statistic("cmdstat_fence.check:calls=") > earlier + 2L * count);
        assertTrue(began.elapsed().toMillis() >= 2500, began.elapsed()::toString);
        server.send("LOCK.BREAK", "first");
        eventually(() -> !first.isHeld());
    }

    @EachDriver
    void closingReportsALossThatWasNotNoticedYet(String driver) throws Exception {
        Server server = server();
        HeldLock lock = connect(driver, server).acquire("a", LONG);
        server.send("LOCK.BREAK", "a");
        assertThrows(LockLostException.class, lock::close);
    }

    @EachDriver
    void aFencedGroupKeepsItsOtherLockUntilMaxHold(String driver) throws Exception {
        Server server = server();
        HeldLock group = connect(driver, server).acquireAll(List.of("a", "b"), LONG.maxHold(Duration.ofSeconds(2)));
        server.send("LOCK.BREAK", "a");
        assertThrows(FencedException.class, () -> group.write("key", 1));
        assertTrue(server.count("b", "holders") == 1 || group.hasReachedMaxHold());
        eventually(() -> server.count("b", "holders") == 0);
    }

    @EachDriver
    void aLostLockKeepsItsMinimumTime(String driver) throws Exception {
        Server server = server();
        Lockfence locks = connect(driver, server);
        LockOptions options = LONG.holdAtLeast(HOUR.dividedBy(2));
        HeldLock group = locks.acquireAll(List.of("a", "b", "c"), options);
        server.send("LOCK.BREAK", "a");
        assertThrows(FencedException.class, () -> group.write("key", 1));
        assertThrows(LockLostException.class, group::close);
        HeldLock overdue = locks.acquire("d", options.maxHold(Duration.ofMillis(1)));
        eventually(() -> !overdue.isHeld());
        assertThrows(LockLostException.class, overdue::close);

        assertEquals(0, server.count("a", "holders"));
        for (String name : List.of("b", "c", "d")) {
            long minutes = Duration.ofMillis(server.count(name, "ttl-ms")).toMinutes();
            assertTrue(20 < minutes && minutes <= 30, name + " has " + minutes + " minutes");
        }
    }

    @EachDriver
    void aNodeThatHangsCostsOnlyItsOwnLocks(String driver) throws Exception {
        List<Server> nodes = cluster();
        Lockfence locks = connect(driver, "cluster", nodes.get(0).port());
        LockOptions options = LONG.ttl(Duration.ofSeconds(4));
        HeldLock kept = locks.acquire("{a}kept", options);
        HeldLock broken = locks.acquire("{a}broken", LONG);
        CountDownLatch losses = new CountDownLatch(20);
        for (int number = 0; number < 20; number++) {
            locks.acquire("{b}" + number, options).onLoss(loss -> losses.countDown());
        }
        nodes.get(1).pause();
        losses.await();
        nodes.get(0).send("LOCK.BREAK", "{a}broken");
        eventually(() -> !broken.isHeld());
        assertTrue(kept.isHeld());
        nodes.get(1).resume();
    }

    @EachDriver
    void aHolderSurvivesARenewalThatVanishes(String driver) throws Exception {
        Server server = server();
        Proxy proxy = own(new Proxy(server));
        HeldLock lock = connect(driver, "single", proxy.port()).acquire("a", LONG.ttl(Duration.ofSeconds(8)));
        assertTrue(proxy.swallow("LOCK.EXTEND").get());
        eventually(() -> server.statistic("cmdstat_lock.extend:calls=") > 0);
        assertTrue(lock.isHeld());
    }

    @EachDriver
    void aSlowRenewalDoesNotCutTheMinimumTime(String driver) throws Exception {
        Server server = server();
        Proxy proxy = own(new Proxy(server));
        CountDownLatch delayed = proxy.delay("LOCK.EXTEND");
        HeldLock lock = connect(driver, "single", proxy.port())
                .acquire("a", LONG.ttl(Duration.ofSeconds(8)).holdAtLeast(HOUR));
        delayed.await();
        Task<Object> release = Task.start(Executors.callable(lock::close));
        eventually(() -> !lock.isHeld());
        proxy.endDelay();
        release.result();
        eventually(() -> server.statistic("cmdstat_lock.extend:calls=") >= 2);
        assertTrue(server.count("a", "ttl-ms") > HOUR.toMillis() / 2);
    }

    @Test
    void aRenewalThatArrivesAfterTheReleaseDoesNotCutTheMinimumTime() throws Exception {
        Server server = server();
        Proxy proxy = own(new Proxy(server));
        CountDownLatch delayed = proxy.delay("LOCK.EXTEND");
        HeldLock lock = own(new Tuned("jedis", "single", Tuned.Option.NO_TIMEOUT).connect(proxy.port()))
                .locks()
                .acquire("a", LONG.ttl(Duration.ofSeconds(8)).holdAtLeast(HOUR));
        delayed.await();
        lock.close();
        server.send("CONFIG", "RESETSTAT");
        proxy.endDelay();
        eventually(() -> server.statistic("cmdstat_lock.extend:calls=") == 1);
        assertTrue(server.count("a", "ttl-ms") > HOUR.toMillis() / 2);
    }

    @EachDriver
    void aFailedReleaseIsRepeated(String driver) throws Exception {
        Server server = server();
        Proxy proxy = own(new Proxy(server));
        HeldLock lock = connect(driver, "single", proxy.port()).acquire("a", LONG);
        proxy.setDown(true);
        lock.close();
        assertEquals(1, server.count("a", "holders"));
        proxy.setDown(false);
        eventually(() -> server.count("a", "holders") == 0);
    }
}
