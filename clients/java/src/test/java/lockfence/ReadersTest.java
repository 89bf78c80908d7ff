package lockfence;

import static lockfence.kit.Checks.eventually;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.CountDownLatch;
import lockfence.kit.EachDriver;
import lockfence.kit.Proxy;
import lockfence.kit.Scenario;
import lockfence.kit.Server;
import lockfence.kit.Task;
import lockfence.kit.Tuned;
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

    @EachDriver
    void onlyAReaderWhoseTurnHasComeSaysHowLongItHasWaited(String driver) throws Exception {
        Server server = server("--slowlog-log-slower-than", "0", "--slowlog-max-len", "100000");
        Lockfence locks = connect(driver, server);
        locks.acquire("a", LONG.shared().holder("alone")).close();
        server.occupy("a");
        List<Task<HeldLock>> writers = lineUp(locks, LONG, "writer", 2);
        Task<HeldLock> reader = lineUp(locks, LONG.shared(), "patient", 1).get(0);
        LockOptions impatient = LONG.shared().maxWait(Duration.ofMillis(20));
        assertThrows(LockHeldException.class, () -> locks.acquire("a", impatient));
        server.vacate("a");
        for (Task<HeldLock> writer : writers) {
            writer.result().close();
        }
        reader.result();

        List<String> requests = ((List<?>) server.send("SLOWLOG", "GET", -1))
                .stream()
                        .map(entry -> ((List<?>) entry).get(3).toString())
                        .filter(words -> words.matches(".*ACQUIRE.*(alone|SHARED.*WAITED).*"))
                        // Lettuce adds DEFER if another request happens to be open.
                        .map(words -> words.replaceAll("/\\w+|(?<=WAITED), \\d+|, DEFER", ""))
                        .distinct()
                        .toList();
        assertEquals(
                List.of(
                        "[LOCK.ACQUIRE, a, patient0, 3600000, SHARED, KEEP, 4000, WAITED]",
                        "[LOCK.ACQUIRE, a, alone, 3600000, SHARED, KEEP, 4000]"),
                requests);
    }

    @EachDriver
    void aSemaphoresWaitersAskTogetherAndReturnInOrder(String driver) throws Exception {
        Server server = server();
        Proxy proxy = own(new Proxy(server));
        Lockfence locks = own(new Tuned(driver, "single", Tuned.Option.NO_TIMEOUT).connect(proxy.port()))
                .locks();
        server.occupy("a");
        // With Jedis, a grant invites at most 16 waiters. Any others would wait for the one whose reply is held.
        List<Task<HeldLock>> waiters = lineUp(locks, LONG.limit(50), "permit", 16);
        Task<HeldLock> otherLimit = lineUp(locks, LONG.limit(51), "other", 1).get(0);
        Task<HeldLock> late = lineUp(locks, LONG.limit(50), "late", 1).get(0);

        CountDownLatch replies = proxy.holdRepliesFrom("permit10");
        server.vacate("a");
        eventually(() -> server.count("a", "grants") > waiters.size());
        assertFalse(waiters.get(11).future().isDone());
        replies.countDown();
        closeOnceAllHold(waiters);
        otherLimit.result().close();
        assertTrue(otherLimit.result().token() < late.result().token());
    }

    @Test
    void aClientThatCannotPipelineHasFewRequestsAheadOfAnotherLock() throws Exception {
        Server server = server();
        Proxy proxy = own(new Proxy(server));
        Lockfence locks = own(new Tuned("jedis", "single", Tuned.Option.NO_TIMEOUT).connect(proxy.port()))
                .locks();
        server.occupy("a");
        List<Task<HeldLock>> waiters = lineUp(locks, LONG.limit(50), "permit", 30);
        proxy.delay("permit2/");
        server.vacate("a");
        eventually(() -> server.count("a", "holders") >= 16);
        takeAndRelease(locks, "b");
        long holders = server.count("a", "holders");
        assertTrue(holders <= 17, holders + " holders"); // the two ahead of the delayed waiter, and 15 behind it
        proxy.endDelay();
        closeOnceAllHold(waiters);
    }

    @Test
    void anInterruptedWaiterGivesBackTheSlotThatItWasInvitedTo() throws Exception {
        Server server = server();
        Proxy proxy = own(new Proxy(server));
        List<Task<HeldLock>> waiters = inviteFiveAndDelayTheThird(server, proxy);
        Task<HeldLock> interrupted = waiters.remove(3);
        interrupted.thread().interrupt();
        assertTrue(interrupted.failure() instanceof InterruptedException);
        assertEquals(3, server.count("a", "holders"));
        proxy.endDelay();
        closeOnceAllHold(waiters);
        assertEquals(0, server.count("a", "holders"));
    }

    @Test
    void aDeferredRefusalWithInfoIsNotTakenForAReceipt() {
        List<Object> refusal = List.of("granted", 0L, "ttl-ms", 1L, "owner", "rival", "waiters", 0L);
        assertEquals(refusal, Form.DEFERRED.usualReply(refusal));
    }

    /** The semaphore has five slots. When this returns, the server has granted one to each of the other four. */
    private List<Task<HeldLock>> inviteFiveAndDelayTheThird(Server server, Proxy proxy) throws Exception {
        Lockfence locks = own(new Tuned("jedis", "single", Tuned.Option.NO_TIMEOUT).connect(proxy.port()))
                .locks();
        server.occupy("a");
        List<Task<HeldLock>> waiters = lineUp(locks, LONG.limit(5), "permit", 5);
        proxy.delay("permit2");
        server.vacate("a");
        eventually(() -> server.count("a", "holders") == 4);
        return waiters;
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
