package lockfence;

import static lockfence.kit.Checks.assertContains;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import com.google.gson.JsonElement;
import com.google.gson.JsonObject;
import com.google.gson.JsonParser;
import java.nio.file.Files;
import java.util.List;
import lockfence.kit.EachDriver;
import lockfence.kit.Programs;
import lockfence.kit.Scenario;
import lockfence.kit.Server;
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
