package lockfence;

import static lockfence.SimulatedClock.MS;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertTrue;

import com.google.gson.FieldNamingPolicy;
import com.google.gson.GsonBuilder;
import com.google.gson.annotations.SerializedName;
import java.io.IOException;
import java.nio.file.Files;
import java.time.Duration;
import java.util.List;
import java.util.concurrent.Future;
import lockfence.kit.Programs;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.MethodSource;

/** The cases with one server from the table that all libraries run. Its {@code format} explains the fields. */
class DecisionsTest {
    private static final long END_MS = 30_000;

    record Table(List<Case> cases) {}

    record Rule(String request, Object reply, Long delay, long from, Long until, Integer first) {}

    record Case(
            String name,
            List<Object> grants,
            List<Long> loses,
            List<Long> frees,
            List<Rule> rules,
            Boolean renews,
            List<Long> stalls,
            long waits,
            @SerializedName("extends") List<Long> extension,
            Object result,
            List<Long> ends,
            Integer places,
            Long heldAt,
            Long lostAt,
            Long releasesAt,
            String released,
            List<Integer> releases) {
        @Override
        public String toString() {
            return name;
        }
    }

    static List<Case> cases() throws IOException {
        String text = Files.readString(Programs.ROOT.resolve("clients/conformance/shared/decisions.json"));
        Table table = new GsonBuilder()
                .setFieldNamingPolicy(FieldNamingPolicy.LOWER_CASE_WITH_UNDERSCORES)
                .create()
                .fromJson(text, Table.class);
        return table.cases.stream().filter(script -> script.grants.size() == 1).toList();
    }

    @ParameterizedTest(name = "{0}")
    @MethodSource("cases")
    void aDecision(Case script) throws Exception {
        List<Long> stall = script.stalls == null ? List.of(0L, 0L) : script.stalls;
        SimulatedClock clock = new SimulatedClock(stall.get(0), stall.get(1));
        ScriptedServer server = new ScriptedServer(script, clock);
        Session session = new Session(server, clock) {
            @Override
            Future<?> schedule(Deadline time, Runnable task) {
                return clock.schedule(time.nanosLeft(), true, task);
            }
        };
        try (Lockfence locks = new Lockfence(session)) {
            HeldLock lock = acquire(locks, script);
            if (script.ends != null) {
                long endedMs = clock.nanoTime() / MS;
                assertTrue(script.ends.get(0) <= endedMs && endedMs <= script.ends.get(1), script + ": " + endedMs);
            }
            if (lock != null) {
                hold(lock, script, clock);
            }
            clock.runUntil(END_MS);
            if (script.places != null) {
                assertEquals(script.places, server.placesTaken, script.name);
            }
            if (script.releases != null) {
                assertTrue(server.releases >= script.releases.get(0), script.name);
            }
        }
    }

    private static LockOptions optionsOf(Case script) {
        return LockOptions.defaults()
                .ttl(Duration.ofSeconds(10))
                .maxWait(Duration.ofMillis(script.waits))
                .renewedWhile(() -> script.renews == null || script.renews, "it is not renewed");
    }

    private static HeldLock acquire(Lockfence locks, Case script) throws InterruptedException {
        try {
            HeldLock lock = locks.acquire("a", optionsOf(script));
            assertEquals(script.result, (double) lock.token(), script.name);
            return lock;
        } catch (LockfenceException refusal) {
            assertEquals(script.result, refusal instanceof LockHeldException ? "held" : "unavailable", script.name);
            return null;
        }
    }

    private static void hold(HeldLock lock, Case script, SimulatedClock clock) {
        if (script.extension != null) {
            clock.runUntil(script.extension.get(0));
            lock.extend(optionsOf(script).ttl(Duration.ofMillis(script.extension.get(1))));
        }
        if (script.heldAt != null) {
            clock.runUntil(script.heldAt);
            assertTrue(lock.isHeld(), script.name);
        }
        if (script.lostAt != null) {
            clock.runUntil(script.lostAt);
            assertFalse(lock.isHeld(), script.name);
        }
        if (script.releasesAt != null) {
            clock.runUntil(script.releasesAt);
            // close() does not tell "released" from "unconfirmed".
            assertEquals(script.released.equals("not held"), reportsLoss(lock), script.name);
        }
    }

    private static boolean reportsLoss(HeldLock lock) {
        try {
            lock.close();
            return false;
        } catch (LockLostException lost) {
            return true;
        }
    }
}
