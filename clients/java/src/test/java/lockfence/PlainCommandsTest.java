package lockfence;

import static lockfence.kit.Checks.assertContains;
import static org.junit.jupiter.api.Assertions.assertAll;
import static org.junit.jupiter.api.Assertions.assertDoesNotThrow;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertNull;
import static org.junit.jupiter.api.Assertions.assertThrows;

import java.util.Arrays;
import java.util.EnumSet;
import java.util.List;
import java.util.Set;
import java.util.concurrent.CountDownLatch;
import java.util.stream.IntStream;
import lockfence.conformance.Clients;
import lockfence.kit.Scenario;
import lockfence.kit.Server;
import lockfence.kit.Task;
import lockfence.kit.Tuned;
import lockfence.kit.Tuned.Option;
import lockfence.kit.Tuned.Plain;
import lockfence.kit.Tuned.Program;
import org.junit.jupiter.api.function.Executable;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.CsvSource;

/** With each option of a client, a fenced write, call and transaction end as the program's own command does. */
class PlainCommandsTest extends Scenario {
    private static final String TEXT = "é\r\n" + "x".repeat(40_000);
    private static final int CROWD = 150;

    @ParameterizedTest
    @CsvSource({
        "lettuce, single",
        "lettuce, sentinel",
        "lettuce, cluster",
        "jedis, single",
        "jedis, sentinel",
        "jedis, cluster"
    })
    void repliesAndErrorsAreThoseOfPlainCommands(String driver, String topology) throws Exception {
        Server server = topology.equals("cluster") ? clusterOfOne() : server();
        Server entry = topology.equals("sentinel") ? own(Server.sentinelOf(server)) : server;
        assertAll(optionsOf(driver, topology).stream().map(option -> () -> {
            Tuned client = new Tuned(driver, topology, option);
            assertDoesNotThrow(() -> compare(client, entry.port(), server), option.name());
        }));
    }

    private static Set<Option> optionsOf(String driver, String topology) {
        // A plain command could outlast 500 ms on a busy machine. OptionsTest has that timeout.
        Set<Option> options = EnumSet.complementOf(EnumSet.of(Option.TIMEOUT_500_MS));
        options.removeAll(
                driver.equals("lettuce")
                        ? Set.of(Option.CACHE, Option.POOL_OF_1)
                        : Set.of(Option.COMPRESSING_CODEC, Option.MANUAL_FLUSHING, Option.REFUSING_HOOK));
        if (!topology.equals("single")) {
            options.remove(Option.MOCKITO_SPY); // each class that Mockito extends costs seconds
        }
        options.removeIf(option -> !Tuned.supports(driver, option));
        return options;
    }

    private static void compare(Tuned client, int port, Server server) throws InterruptedException {
        server.send("FLUSHALL");
        String name = "{a}" + client.options();
        Program program = client.start(port);
        try (Clients clients = program.clients();
                HeldLock lock = clients.locks().acquire(name, LONG)) {
            assertEquals(1, server.count(name, "holders"));
            Plain plain = program.plain().get();
            compareReplies(plain, lock);
            compareErrors(plain, lock);
            if (client.has(Option.REFUSING_HOOK)) {
                compareRefusals(plain, lock);
            }
            // Fenced commands bypass a prefix and a codec.
            String prefix = client.has(Option.KEY_PREFIX) ? Tuned.PREFIX : "";
            lock.write(prefix + "{a}shared", 1);
            assertEquals(2, plain.incr("{a}shared"));
        }
        assertEquals(0, server.count(name, "holders"));
    }

    private static void compareReplies(Plain plain, HeldLock lock) {
        List<Object> expected = Arrays.asList(
                plain.get("{a}none"), plain.set("{a}text", TEXT), plain.get("{a}text"), plain.incr("{a}count"));
        assertEquals(
                expected,
                Arrays.asList(
                        lock.call("GET", "{a}none"),
                        lock.write("{a}written", TEXT) ? "OK" : null,
                        lock.call("GET", "{a}written"),
                        lock.call("INCR", "{a}called")));
        assertEquals(
                expected,
                lock.transaction(tx -> tx.call("GET", "{a}none")
                        .write("{a}queued", TEXT)
                        .call("GET", "{a}queued")
                        .call("INCR", "{a}batched")));
    }

    private static void compareErrors(Plain plain, HeldLock lock) {
        String reason = "not an integer";
        assertContains(reason, assertThrows(RuntimeException.class, () -> plain.incr("{a}text")));
        assertContains(reason, assertThrows(LockfenceException.class, () -> lock.call("INCR", "{a}written")));
        assertContains(
                reason,
                assertThrows(LockfenceException.class, () -> lock.transaction(tx -> tx.call("INCR", "{a}written"))));
    }

    private static void compareRefusals(Plain plain, HeldLock lock) {
        List<Executable> writes = List.of(
                () -> lock.write("{a}refused", 1),
                () -> lock.call("INCR", "{a}refused"),
                () -> lock.transaction(tx -> tx.call("INCR", "{a}refused")));
        Tuned.REFUSED.set(true);
        try {
            assertContains("circuit", assertThrows(RuntimeException.class, () -> plain.incr("{a}refused")));
            for (Executable write : writes) {
                var refusal = assertThrows(UnavailableException.class, write);
                assertContains("circuit", refusal);
                assertFalse(refusal.mayHaveRun());
            }
        } finally {
            Tuned.REFUSED.remove();
        }
        assertNull(lock.call("GET", "{a}refused"));
    }

    @ParameterizedTest
    @CsvSource({"lettuce, POOL_OF_2", "jedis, POOL_OF_1", "jedis, NO_TIMEOUT"})
    void aCrowdOfWritesLeavesRoomForTheProgramsOwnCommands(String driver, Option option) throws Exception {
        Program program = new Tuned(driver, "single", option).start(server().port());
        HeldLock lock = own(program.clients()).locks().acquire("a", LONG);
        Plain plain = program.plain().get();
        CountDownLatch ready = new CountDownLatch(CROWD);
        List<Task<Object>> writers = IntStream.range(0, CROWD)
                .mapToObj(number -> Task.start(() -> {
                    ready.countDown();
                    ready.await();
                    return lock.call("INCR", "n");
                }))
                .toList();
        ready.await();
        for (Task<Object> writer : writers) {
            assertNull(plain.get("none"));
            writer.result();
        }
        assertEquals(String.valueOf(CROWD), plain.get("n"));
    }
}
