package lockfence;

import static lockfence.kit.Checks.eventually;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.TimeUnit;
import java.util.stream.Stream;
import lockfence.kit.Scenario;
import lockfence.kit.Server;
import lockfence.kit.Task;
import lockfence.kit.Tuned;
import lockfence.kit.Tuned.Option;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.MethodSource;

/** Each driver, on each topology, with the options that affect a wait. {@link PlainCommandsTest} has the others. */
class OptionsTest extends Scenario {
    static List<Tuned> clients() {
        List<Tuned> clients = new ArrayList<>();
        for (String driver : List.of("lettuce", "jedis")) {
            for (String topology : List.of("single", "sentinel", "cluster")) {
                clients.add(new Tuned(driver, topology));
                Stream.of(Option.TIMEOUT_500_MS, Option.POOL_OF_2, Option.TRACING)
                        .forEach(option -> clients.add(new Tuned(driver, topology, option)));
            }
        }
        clients.add(new Tuned("lettuce", "single", Option.TIMEOUT_500_MS, Option.TRACING));
        return clients;
    }

    @ParameterizedTest(name = "{0}")
    @MethodSource("clients")
    void locksWaitWriteAndAreLost(Tuned client) throws Exception {
        Server server = client.topology().equals("cluster") ? clusterOfOne() : server();
        Server entry = client.topology().equals("sentinel") ? own(Server.sentinelOf(server)) : server;
        Lockfence locks = own(client.connect(entry.port())).locks();
        HeldLock held = locks.acquire("{a}held", LONG);
        server.occupy("{a}taken");
        List<String> busy = List.of("{a}1", "{a}2", "{a}3");
        busy.forEach(server::occupy);
        List<Task<HeldLock>> waiters = busy.stream()
                .map(name -> Task.start(() -> locks.acquire(name, LONG)))
                .toList();
        eventually(() -> busy.stream().allMatch(name -> server.count(name, "waiters") == 1));

        // A WAIT that outlasted the timeout would make this fail, or cost its connection.
        List<String> before = connections(server, "(?i).* cmd=(lock.acquire|fence.check) .*");
        assertFalse(locks.getLock("{a}taken").tryLock(1200, TimeUnit.MILLISECONDS));
        List<String> after = connections(server, ".*");
        assertTrue(after.containsAll(before), client + " had " + before + ", and has " + after);
        assertEquals(1L, held.call("INCR", "{a}n"));
        assertEquals(List.of(2L), held.transaction(tx -> tx.call("INCR", "{a}n")));

        busy.forEach(server::vacate);
        for (Task<HeldLock> waiter : waiters) {
            waiter.result();
        }
        server.send("LOCK.BREAK", "{a}1");
        assertThrows(LockLostException.class, waiters.get(0).result()::close);
        server.send("LOCK.BREAK", "{a}held");
        eventually(() -> !held.isHeld());
        assertThrows(FencedException.class, () -> held.write("{a}n", 0));
        // On Jedis the hook is in the client's executor, which the library's own connections bypass.
        assertEquals(
                client.has(Option.TRACING) && client.driver().equals("lettuce"),
                client.traced().get() > 0);
    }

    private static List<String> connections(Server server, String pattern) {
        return ((String) server.send("CLIENT", "LIST"))
                .lines()
                .filter(line -> line.matches(pattern))
                .map(line -> line.substring(0, line.indexOf(' ')))
                .toList();
    }
}
