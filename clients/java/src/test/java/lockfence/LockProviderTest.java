package lockfence;

import static lockfence.kit.Checks.assertContains;
import static lockfence.kit.Checks.eventually;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.time.Duration;
import java.time.Instant;
import java.util.Optional;
import lockfence.kit.Scenario;
import lockfence.kit.Server;
import lockfence.kit.Task;
import net.javacrumbs.shedlock.core.LockConfiguration;
import net.javacrumbs.shedlock.core.LockProvider;
import net.javacrumbs.shedlock.core.SimpleLock;
import org.junit.jupiter.api.Test;

class LockProviderTest extends Scenario {
    private static LockConfiguration job(String name, Duration atMost, Duration atLeast) {
        return new LockConfiguration(Instant.now(), name, atMost, atLeast);
    }

    @Test
    void aLockEndsAfterLockAtMostForAndItsJobIsFenced() throws Exception {
        LockProvider provider = new LockfenceLockProvider(connect("jedis", server()));
        SimpleLock overdue =
                provider.lock(job("a", Duration.ofMillis(500), Duration.ZERO)).orElseThrow();
        eventually(() -> Task.start(() -> provider.lock(job("a", HOUR, Duration.ZERO)))
                .result()
                .isPresent());
        HeldLock held = LockfenceLockProvider.currentLock();
        assertFalse(held.isHeld());
        assertThrows(FencedException.class, () -> held.write("key", "late"));
        assertContains("lockAtMostFor", assertThrows(LockLostException.class, held::close));
        overdue.unlock();
        assertEquals(Optional.empty(), provider.lock(job("a", HOUR, Duration.ZERO)));
    }

    @Test
    void aJobWhoseKeyHoldsDataIsNamed() throws Exception {
        Server server = server();
        server.send("SET", "report", "data");
        LockProvider provider = new LockfenceLockProvider(connect("jedis", server));
        var refusal = assertThrows(LockfenceException.class, () -> provider.lock(job("report", HOUR, Duration.ZERO)));
        assertContains("WRONGTYPE the key \"report\"", refusal);
    }

    @Test
    void aRenewingProviderKeepsTheLockOfARunningJob() throws Exception {
        Server server = server();
        LockProvider provider = LockfenceLockProvider.renewing(connect("jedis", server));
        SimpleLock lock =
                provider.lock(job("a", Duration.ofSeconds(3), Duration.ZERO)).orElseThrow();
        eventually(() -> server.count("a", "held-ms") > 3000);
        lock.unlock();
        assertEquals(0, server.count("a", "holders"));
    }

    @Test
    void extendSetsBothTimesAndKeepsTheToken() throws Exception {
        Server server = server();
        LockProvider provider = new LockfenceLockProvider(connect("jedis", server));
        SimpleLock lock =
                provider.lock(job("a", Duration.ofMinutes(1), Duration.ZERO)).orElseThrow();
        SimpleLock extended = lock.extend(HOUR.multipliedBy(3), HOUR).orElseThrow();
        assertTrue(server.count("a", "ttl-ms") > 2 * HOUR.toMillis());
        assertEquals(
                server.count("a", "token"), LockfenceLockProvider.currentLock().token());
        extended.unlock();
        assertEquals(1, Math.round(server.count("a", "ttl-ms") / (double) HOUR.toMillis()));

        SimpleLock broken = provider.lock(job("b", HOUR, Duration.ZERO)).orElseThrow();
        server.send("LOCK.BREAK", "b");
        assertEquals(Optional.empty(), broken.extend(HOUR, Duration.ZERO));
        assertThrows(
                FencedException.class, () -> LockfenceLockProvider.currentLock().write("key", "late"));
        broken.unlock();
        assertThrows(IllegalStateException.class, LockfenceLockProvider::currentLock);
    }
}
