import static org.junit.jupiter.api.Assertions.*;

import java.sql.*;
import java.time.*;
import java.util.*;
import java.util.concurrent.*;
import java.util.function.Consumer;
import lockfence.*;
import net.javacrumbs.shedlock.core.*;
import org.springframework.data.redis.connection.RedisStandaloneConfiguration;
import org.springframework.data.redis.connection.lettuce.LettuceConnectionFactory;
import org.springframework.integration.support.locks.LockRegistry;
import redis.clients.jedis.RedisClient;

/**
 * Follows the user docs of 2.0.0, and is never to be changed. Its arguments are the ports of a server with the module and
 * of one without, and the JDBC URL of a PostgreSQL database.
 */
public class Version200 {
    static final Duration HOUR = Duration.ofHours(1);
    static final LockOptions OPTIONS = LockOptions.defaults().ttl(HOUR).holder("web").maxWait(Duration.ofMinutes(1));
    static RedisClient redis;
    static RedisClient managed;

    public static void main(String[] arguments) throws Exception {
        int port = Integer.parseInt(arguments[0]);
        redis = RedisClient.create("127.0.0.1", port);
        managed = RedisClient.create("127.0.0.1", Integer.parseInt(arguments[1]));
        var lettuce = io.lettuce.core.RedisClient.create("redis://127.0.0.1:" + port);
        var factory = new LettuceConnectionFactory(new RedisStandaloneConfiguration("127.0.0.1", port));
        for (Lockfence locks :
                List.of(JedisLockfence.create(redis), LettuceLockfence.create(lettuce), SpringLockfence.create(factory))) {
            redis.flushAll();
            managed.flushAll();
            try (locks;
                    Lockfence data = JedisLockfence.create(managed);
                    Connection sql = DriverManager.getConnection(arguments[2], "postgres", "")) {
                writes(locks);
                modes(locks);
                losses(locks);
                fences(locks, data, sql);
                frameworks(locks);
            }
        }
        List<LockEvent> events = new ArrayList<>();
        Consumer<LockEvent> observer = events::add;
        observed(JedisLockfence.createObserved(redis, observer), events);
        observed(LettuceLockfence.createObserved(lettuce, observer), events);
        observed(SpringLockfence.createObserved(factory, observer), events);
        mocks();
        System.out.println("all as in 2.0.0");
        System.exit(0);
    }

    static void writes(Lockfence locks) throws Exception {
        try (HeldLock lock = locks.acquire("a", OPTIONS)) {
            var info = locks.info("a").orElseThrow();
            assertEquals(
                    List.of("web", lock.token(), "exclusive", 1L, 0L),
                    List.of(info.holder(), info.token(), info.mode(), info.holders(), info.waiters()));
            assertTrue(lock.isHeld() && lock.remaining().toMinutes() > 30 && info.ttl().toMinutes() > 30);
            assertTrue(info.limit().equals(OptionalLong.of(1)) && info.heldFor().compareTo(HOUR) < 0);
            assertTrue(locks.tryAcquire("a").isEmpty());
            assertThrows(LockHeldException.class, () -> locks.acquire("a", OPTIONS.maxWait(Duration.ofMillis(20))));
            assertEquals(List.of(true, false), List.of(lock.write("key", "ü", "EX", 60), lock.write("key", 1, "NX")));
            assertEquals("ü", lock.call("GET", "key"));
            lock.write("binary", new byte[] {-1});
            assertArrayEquals(new byte[] {-1}, (byte[]) lock.call("GET", "binary"));
            assertEquals(List.of(1L, "OK"), lock.transaction(tx -> tx.call("INCR", "n").write("key", "text")));
            var partial = assertThrows(
                    PartlyAppliedException.class, () -> lock.transaction(tx -> tx.call("INCR", "n").call("LPOP", "key")));
            assertEquals(List.of(2, "2"), List.of(partial.failedCommand(), redis.get("n")));
            lock.check();
            lock.ensureHeld();
        }
        assertTrue(locks.info("a").isEmpty());
        redis.configSet("maxmemory", "1");
        assertFalse(assertThrows(UnavailableException.class, () -> locks.tryAcquire("full")).mayHaveRun());
        redis.configSet("maxmemory", "0");
    }

    static void modes(Lockfence locks) throws Exception {
        try (HeldLock group = locks.acquireAll(List.of("b", "a"), OPTIONS)) {
            assertEquals(List.of(-30L, 30L), group.transaction(tx -> tx.call("DECRBY", "x", 30).call("INCRBY", "y", 30)));
            assertEquals(locks.info("b").orElseThrow().token(), group.token("b"));
        }
        try (HeldLock reader = locks.acquire("a", OPTIONS.shared());
                HeldLock permit = locks.acquire("b", OPTIONS.limit(1))) {
            locks.tryAcquire("a", OPTIONS.shared()).orElseThrow().close();
            assertTrue(locks.tryAcquire("a").isEmpty() && locks.tryAcquire("b", OPTIONS.limit(1)).isEmpty());
        }
        HeldLock first = locks.acquire("kept", OPTIONS.holdAtLeast(HOUR));
        String detached = first.detach();
        first.close();
        assertThrows(IllegalStateException.class, () -> first.write("key", 1));
        try (HeldLock resumed = locks.resume(detached)) {
            assertEquals(first.token(), resumed.token());
            assertThrows(LockLostException.class, () -> locks.resume(detached));
        }
        assertTrue(locks.tryAcquire("kept").isEmpty());
        breakLock("kept");
        assertThrows(LockLostException.class, () -> locks.resume(detached));
    }

    static void losses(Lockfence locks) throws Exception {
        FencedLock lock = locks.getLock("lost");
        lock.lock();
        assertTrue(lock.tryLock(1, TimeUnit.SECONDS) && lock.isLocked() && lock.isHeldByCurrentThread());
        assertFalse(CompletableFuture.supplyAsync(lock::tryLock).get());
        assertEquals(lock.held().token(), lock.token());
        lock.unlock();
        HeldLock held = lock.held();
        breakLock("lost");
        awaitLoss(held);
        assertThrows(FencedException.class, () -> held.write("key", "late"));
        assertFalse(lock.isHeldByCurrentThread());
        assertThrows(LockLostException.class, lock::unlock);

        HeldLock brief = locks.acquire("brief", OPTIONS.maxHold(Duration.ofMillis(50)));
        awaitLoss(brief);
        assertThrows(LockLostException.class, brief::ensureHeld);
        assertThrows(LockLostException.class, brief::close);
        assertTrue(locks.info("brief").isEmpty());
    }

    static void fences(Lockfence locks, Lockfence data, Connection sql) throws Exception {
        SqlFence.createTable(sql);
        sql.setAutoCommit(false);
        HeldLock earlier = locks.acquire("order");
        Fence stale = earlier.fence(data, HOUR);
        assertTrue(stale.write("state", "paid") && managed.ttl("fence:order") > 0);
        breakLock("order");
        try (HeldLock lock = locks.acquire("order")) {
            Fence fence = lock.fence(data);
            fence.check();
            assertThrows(FencedException.class, () -> stale.write("state", "late"));
            assertEquals("paid", fence.call("GET", "state"));
            assertEquals(List.of("OK", 1L), fence.transaction(tx -> tx.write("state", "shipped").call("INCR", "n")));
            lock.fenceSql(sql);
            sql.commit();
            var refusal = assertThrows(LockfenceException.class, () -> earlier.fenceSql(sql));
            assertTrue(refusal instanceof FencedException || refusal instanceof LockLostException);
        }
    }

    static void frameworks(Lockfence locks) throws Exception {
        LockRegistry<FencedLock> registry = new LockfenceLockRegistry(locks, "app");
        registry.executeLocked("key", () -> assertTrue(locks.info("app:key").isPresent()));
        Map<LockProvider, String> keys = Map.of(
                new LockfenceLockProvider(locks), "job",
                new LockfenceLockProvider(locks, "shop"), "shop:job",
                LockfenceLockProvider.renewing(locks), "job");
        keys.forEach((provider, key) -> {
            Runnable job = () -> {
                assertEquals(locks.info(key).orElseThrow().token(), LockfenceLockProvider.currentLock().token());
                LockfenceLockProvider.currentLock().call("INCR", "runs");
            };
            var configuration = new LockConfiguration(Instant.now(), "job", HOUR, Duration.ZERO);
            new DefaultLockingTaskExecutor(provider).executeWithLock(job, configuration);
        });
        assertEquals("3", redis.get("runs"));
    }

    static void observed(Lockfence locks, List<LockEvent> events) throws Exception {
        events.clear();
        try (locks) {
            locks.acquireAll(List.of("b", "a")).close();
            assertThrows(LockfenceException.class, () -> locks.acquire("key"));
        }
        assertEquals(
                List.of("wait [a, b] granted", "hold [a, b] released", "wait [key] failed"),
                events.stream().map(e -> e.phase().label() + " " + e.names() + " " + e.outcome().label()).toList());
        LockEvent last = events.get(2);
        assertTrue(last.phase() == LockEvent.Phase.WAIT && last.outcome() == LockEvent.Outcome.FAILED);
        assertTrue(last.error().isPresent() && !last.duration().isNegative());
    }

    static void mocks() {
        var info = new LockInfo("web", 7, HOUR, "exclusive", 1, 0, OptionalLong.of(1), Duration.ZERO);
        assertEquals(7, info.token());
        assertTrue(new UnavailableException("why", true).mayHaveRun());
        assertEquals(2, new PartlyAppliedException(2, "why").failedCommand());
        List.of(new LockfenceException("why"), new FencedException("why"), new LockHeldException("why"), new LockLostException("why"))
                .forEach(error -> assertEquals("why", error.getMessage()));
    }

    static void breakLock(String name) {
        assertEquals(1L, redis.sendCommand(() -> "LOCK.BREAK".getBytes(), name));
    }

    static void awaitLoss(HeldLock lock) throws Exception {
        CompletableFuture<LockLostException> loss = new CompletableFuture<>();
        lock.onLoss(loss::complete);
        loss.get(1, TimeUnit.MINUTES);
        assertFalse(lock.isHeld());
    }
}
