package lockfence;

import static lockfence.kit.Checks.assertContains;
import static lockfence.kit.Checks.eventually;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertInstanceOf;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.time.Duration;
import java.util.List;
import java.util.Optional;
import java.util.OptionalLong;
import lockfence.kit.EachDriver;
import lockfence.kit.Scenario;
import lockfence.kit.Server;
import lockfence.kit.Task;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.function.Executable;
import redis.clients.jedis.JedisPool;

class LockingTest extends Scenario {
    @EachDriver
    void oneHolderAndRisingTokens(String driver) throws Exception {
        Lockfence locks = connect(driver, server());
        long first;
        try (HeldLock lock = locks.acquire("a", LONG.holder("web/7"))) {
            first = lock.token();
            assertEquals(Optional.empty(), locks.tryAcquire("a"));
            assertThrows(LockHeldException.class, () -> locks.acquire("a", LONG.maxWait(Duration.ofMillis(50))));
            LockInfo info = locks.info("a").orElseThrow();
            assertEquals(
                    List.of("web/7", first, "exclusive", 1L),
                    List.of(info.holder(), info.token(), info.mode(), info.holders()));
        }
        assertEquals(Optional.empty(), locks.info("a"));
        assertTrue(locks.acquire("a").token() > first);
    }

    @EachDriver
    void infoHasTheLimitAndTheTimeHeld(String driver) throws Exception {
        Lockfence locks = connect(driver, server());
        locks.acquire("one", LONG);
        locks.acquire("three", LONG.limit(3));
        locks.acquire("read", LONG.shared());
        assertEquals(OptionalLong.of(1), locks.info("one").orElseThrow().limit());
        assertEquals(OptionalLong.of(3), locks.info("three").orElseThrow().limit());
        assertEquals(OptionalLong.empty(), locks.info("read").orElseThrow().limit());
        Thread.sleep(50);
        Duration heldFor = locks.info("one").orElseThrow().heldFor();
        assertTrue(heldFor.toMillis() >= 45 && heldFor.toMinutes() < 10, heldFor.toString());
    }

    @EachDriver
    void anUncontendedLockTakesTwoRequests(String driver) throws Exception {
        Server server = server();
        Lockfence locks = connect(driver, server);
        server.send("CONFIG", "RESETSTAT");
        locks.acquire("a", LONG).close();
        assertEquals(1, server.statistic("cmdstat_lock.acquire:calls="));
        assertEquals(1, server.statistic("cmdstat_lock.release:calls="));
        assertEquals(0, server.statistic("cmdstat_lock.extend:calls="));
    }

    @EachDriver
    void readersShareAndASemaphoreAdmitsItsLimit(String driver) throws Exception {
        Lockfence locks = connect(driver, server());
        for (int holder = 0; holder < 2; holder++) {
            assertTrue(locks.tryAcquire("read", LONG.shared()).isPresent());
            assertTrue(locks.tryAcquire("two", LONG.limit(2)).isPresent());
        }
        assertEquals(Optional.empty(), locks.tryAcquire("read"));
        assertEquals(Optional.empty(), locks.tryAcquire("two", LONG.limit(2)));
    }

    @EachDriver
    void aMinimumTimeIsRoundedUpToTheServersMinimumTtl(String driver) throws Exception {
        Server server = server();
        Lockfence locks = connect(driver, server);
        server.send("CONFIG", "SET", "lockfence.min-ttl-ms", HOUR.toMillis());
        locks.acquire("a", LONG.ttl(HOUR.multipliedBy(3)).holdAtLeast(HOUR.dividedBy(4)))
                .close();
        eventually(() -> server.count("a", "ttl-ms") <= HOUR.toMillis());
        assertTrue(server.count("a", "ttl-ms") > HOUR.toMillis() / 2);
    }

    @Test
    void badArgumentsAreRefusedAtOnce() throws Exception {
        Lockfence locks = connect("jedis", server());
        List<Executable> mistakes = List.of(
                () -> locks.acquire(""),
                () -> locks.acquire(null),
                () -> locks.acquire("half" + Character.MIN_HIGH_SURROGATE),
                () -> locks.acquireAll(List.of()),
                () -> locks.getLock("a", LONG.shared()),
                () -> LONG.ttl(Duration.ZERO),
                () -> LONG.ttl(Duration.ofNanos(30)),
                () -> LONG.ttl(Duration.ofSeconds(Long.MAX_VALUE)),
                () -> LONG.maxWait(Duration.ofSeconds(-1)),
                () -> LONG.holdAtLeast(null),
                () -> LONG.limit(0),
                () -> LONG.shared().limit(2),
                () -> LONG.holder("x".repeat(500)),
                () -> locks.acquire("a").write("key", new Object()));
        mistakes.forEach(mistake -> assertThrows(IllegalArgumentException.class, mistake));
    }

    @Test
    @SuppressWarnings("deprecation") // many programs still have one
    void aJedisPoolWorks() throws Exception {
        Server server = server();
        Lockfence locks = own(JedisLockfence.create(own(new JedisPool(Server.HOST, server.port()))));
        try (HeldLock lock = locks.acquire("a")) {
            assertEquals(List.of(1L), lock.transaction(tx -> tx.call("INCR", "n")));
        }
        assertEquals(0, server.count("a", "holders"));
    }

    @EachDriver
    void closingEndsWaitsAndReportsHeldLocksAsLost(String driver) throws Exception {
        Server server = server();
        Lockfence locks = connect(driver, server);
        HeldLock held = locks.acquire("held", LONG);
        server.occupy("busy");
        Task<HeldLock> waiter = Task.start(() -> locks.acquire("busy"));
        eventually(() -> server.count("busy", "waiters") == 1);
        locks.close();
        assertInstanceOf(IllegalStateException.class, waiter.failure());
        assertContains("closed", assertThrows(LockLostException.class, held::ensureHeld));
        assertEquals(1, server.count("held", "holders"));
        eventually(() -> server.count("busy", "waiters") == 0);
        if (driver.equals("lettuce")) {
            eventually(() -> server.statistic("connected_clients:") == 1);
        }
    }
}
