package lockfence;

import static lockfence.kit.Checks.assertContains;
import static lockfence.kit.Checks.eventually;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertInstanceOf;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertThrowsExactly;
import static org.junit.jupiter.api.Assertions.assertTrue;

import com.google.gson.JsonElement;
import com.google.gson.JsonObject;
import com.google.gson.JsonParser;
import java.nio.file.Files;
import java.time.Duration;
import java.time.temporal.ChronoUnit;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import java.util.Optional;
import java.util.concurrent.CountDownLatch;
import java.util.stream.Stream;
import lockfence.kit.EachDriver;
import lockfence.kit.Programs;
import lockfence.kit.Proxy;
import lockfence.kit.Relay;
import lockfence.kit.Scenario;
import lockfence.kit.Server;
import lockfence.kit.Task;
import lockfence.kit.Tuned;
import org.junit.jupiter.api.Test;

class DetachedTest extends Scenario {
    @Test
    void theSharedStringsAreReadAndWritten() throws Exception {
        JsonObject strings = JsonParser.parseString(
                        Files.readString(Programs.ROOT.resolve("clients/conformance/shared/detached.json")))
                .getAsJsonObject();
        Lockfence locks = connect("jedis", server());
        for (JsonElement each : strings.getAsJsonArray("valid")) {
            JsonObject valid = each.getAsJsonObject();
            String text = valid.get("text").getAsString();
            Detached lock = Detached.parse(" " + text + "\r\n");
            assertEquals(valid.get("name").getAsString(), lock.name());
            assertEquals(valid.get("owner").getAsString(), lock.owner());
            assertEquals(valid.get("token").getAsLong(), lock.token());
            assertEquals(valid.get("ttl_ms").getAsLong(), lock.options().ttl.toMillis());
            assertEquals(text, lock.format());
            if (lock.servers() > 1) {
                assertContains("quorum", assertThrows(IllegalArgumentException.class, () -> locks.resume(text)));
            }
        }
        for (JsonElement text : strings.getAsJsonArray("damaged")) {
            assertContains(
                    "damaged", assertThrows(IllegalArgumentException.class, () -> locks.resume(text.getAsString())));
        }
        assertThrows(IllegalArgumentException.class, () -> locks.resume(null));
    }

    @EachDriver
    void aLockOutlivesItsLockfenceWithItsModeAndMinimumTime(String driver) throws Exception {
        Server server = server();
        Lockfence first = connect(driver, server);
        HeldLock lock = first.acquire("a", LONG.limit(2).holdAtLeast(HOUR.multipliedBy(3)));
        String text = lock.detach();
        assertFalse(lock.isHeld());
        assertContains("detached", assertThrows(IllegalStateException.class, () -> lock.write("key", 1)));
        assertContains("detached", assertThrows(IllegalStateException.class, lock::detach));
        first.close();
        lock.close();
        assertTrue(server.count("a", "ttl-ms") <= HOUR.toMillis());

        Lockfence second = connect(driver, server);
        try (HeldLock resumed = second.resume(text)) {
            assertEquals(lock.token(), resumed.token());
            assertTrue(resumed.write("key", 1));
            assertContains("exclusive", assertThrows(IllegalStateException.class, () -> resumed.fence(second)));
        }
        assertTrue(server.count("a", "ttl-ms") > 2 * HOUR.toMillis());
    }

    @EachDriver
    void onlyOneResumeOfAStringGetsTheLock(String driver) throws Exception {
        Server server = server();
        Lockfence locks = connect(driver, server);
        HeldLock first = locks.acquire("a", LONG.holder("sender"));
        String text = first.detach();
        List<Task<Optional<HeldLock>>> resumes = Stream.generate(() -> Task.start(() -> tryToResume(locks, text)))
                .limit(8)
                .toList();
        List<HeldLock> winners = new ArrayList<>();
        for (Task<Optional<HeldLock>> resume : resumes) {
            resume.result().ifPresent(winners::add);
        }
        assertEquals(1, winners.size());
        assertEquals(first.token(), winners.get(0).token());
        assertFalse(server.send("LOCK.INFO", "a").toString().contains("sender"));

        String again = winners.get(0).detach();
        assertTrue(tryToResume(locks, text).isEmpty());
        locks.resume(again).close();
        assertEquals(0, server.count("a", "holders"));
    }

    private static Optional<HeldLock> tryToResume(Lockfence locks, String text) {
        try {
            return Optional.of(locks.resume(text));
        } catch (LockLostException loss) {
            assertContains("already resumed", loss);
            return Optional.empty();
        }
    }

    @Test
    void aRetryFindsTheOwnerThatHasTheLockAmongSeveralInDoubt() throws Exception {
        Server server = server();
        Lockfence locks = connect("jedis", server);
        String text = locks.acquire("a", LONG.holder("sender")).detach();
        Proxy early = own(new Proxy(server));
        Proxy late = own(new Proxy(server));
        Tuned patient = new Tuned("jedis", "single", Tuned.Option.NO_TIMEOUT);
        Lockfence throughEarly = own(patient.connect(early.port())).locks();
        Lockfence throughLate = own(patient.connect(late.port())).locks();
        CountDownLatch isOnItsWay = early.delay("OWNER");
        Task<HeldLock> loser = Task.start(() -> throughEarly.resume(text));
        isOnItsWay.await();
        late.holdRepliesFrom("OWNER");
        Task<HeldLock> winner = Task.start(() -> throughLate.resume(text));
        eventually(() -> !server.send("LOCK.INFO", "a").toString().contains("sender"));
        early.setDown(true);
        assertInstanceOf(UnavailableException.class, loser.failure());
        late.setDown(true);
        assertInstanceOf(UnavailableException.class, winner.failure());

        assertTrue(tryToResume(locks, text).isPresent());
        assertTrue(tryToResume(locks, text).isEmpty());
    }

    @Test
    void aModuleThatCannotRenameAHolderIsNamed() throws Exception {
        Relay relay = own(new Relay(server()));
        Lockfence locks = connect("jedis", "single", relay.port());
        String text = locks.acquire("a", LONG).detach();
        relay.replaceSuccess("OWNER", "ERR unexpected argument \"OWNER\"", 1);
        assertContains("module (2.0.0", assertThrowsExactly(LockfenceException.class, () -> locks.resume(text)));
    }

    @Test
    void aLostLockIsNeitherDetachedNorResumed() throws Exception {
        Server server = server();
        Lockfence locks = connect("jedis", server);
        String text = locks.acquire("a", LONG).detach();
        HeldLock lock = locks.resume(text);
        server.send("LOCK.BREAK", "a");
        assertThrows(LockLostException.class, lock::detach);
        assertThrows(LockLostException.class, () -> locks.resume(text));
        server.send("SET", "a", "overwritten");
        assertThrows(LockLostException.class, () -> locks.resume(text));
    }

    @EachDriver
    void aResumeAfterACrashLeavesNoStandIn(String driver) throws Exception {
        Server server = server("--lockfence.lease-file", "yes");
        Lockfence before = connect(driver, server);
        String queued = before.acquire("queued", LONG).detach();
        String running = before.acquire("running", LONG).detach();
        before.resume(running);
        before.close();
        server.crash();
        assertEquals(1, server.count("queued", "holders"));

        Lockfence locks = connect(driver, server);
        assertContains("restarted or failed over", assertThrows(LockLostException.class, () -> locks.resume(queued)));
        assertEquals(0, server.count("queued", "holders"));
        assertThrows(LockLostException.class, () -> locks.resume(running));
        assertEquals(1, server.count("running", "holders"), "the first resume may still be at work");
    }

    @Test
    void aLossByACrashIsNotBlamedOnABreak() throws Exception {
        Server server = server("--lockfence.lease-file", "yes");
        Lockfence locks = connect("jedis", server);
        HeldLock lock = locks.acquire("a", LONG);
        server.crash();
        assertContains("restart", assertThrows(LockLostException.class, lock::detach));
    }

    @EachDriver
    void aDetachedLeaseHasItsOwnTimeUntilTheResume(String driver) throws Exception {
        Server server = server();
        Lockfence locks = connect(driver, server);
        String text = locks.acquire("a", LONG).detach(HOUR.multipliedBy(10));
        assertTrue(server.count("a", "ttl-ms") > 9 * HOUR.toMillis());
        assertEquals(HOUR, Detached.parse(text).options().ttl);
        HeldLock resumed = locks.resume(text);
        assertEquals(1, Math.round(server.count("a", "ttl-ms") / (double) HOUR.toMillis()));
        resumed.detach(Duration.ofMinutes(10));
        assertTrue(server.count("a", "ttl-ms") <= Duration.ofMinutes(10).toMillis());
    }

    @Test
    void aLockKeepsItsTtlIfTheTimeForDetachIsRefused() throws Exception {
        Server server = server("--lockfence.max-ttl-ms", String.valueOf(2 * HOUR.toMillis()));
        HeldLock lock = connect("jedis", server).acquire("a", LONG);
        for (Duration invalid : Arrays.asList(null, Duration.ZERO, HOUR.negated(), ChronoUnit.FOREVER.getDuration())) {
            assertContains("ttl", assertThrows(IllegalArgumentException.class, () -> lock.detach(invalid)));
        }
        assertContains(
                "ttl-ms", assertThrowsExactly(LockfenceException.class, () -> lock.detach(HOUR.multipliedBy(3))));
        assertEquals(HOUR, Detached.parse(lock.detach()).options().ttl);
    }

    @Test
    void aLockThatCannotBeDetachedStaysHeld() throws Exception {
        Server server = server();
        Lockfence locks = connect("jedis", server);
        try (HeldLock lock = locks.acquire("a", LONG);
                HeldLock group = locks.acquireAll(List.of("b", "c"), LONG)) {
            assertContains("group", assertThrows(IllegalStateException.class, group::detach));
            server.send("CONFIG", "SET", "min-replicas-to-write", 1);
            assertThrows(UnavailableException.class, lock::detach);
            server.send("CONFIG", "SET", "min-replicas-to-write", 0);
            assertTrue(lock.isHeld() && group.isHeld());
        }
        assertEquals(0, server.count("a", "holders"));
    }
}
