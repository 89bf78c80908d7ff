import java.time.Duration;
import java.time.Instant;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.TimeUnit;
import lockfence.*;
import net.javacrumbs.shedlock.core.*;
import redis.clients.jedis.RedisClient;

/** Uses what version 1.1.0 added, and is never to be changed. Its argument is a server's port. */
public class Version110 {
    public static void main(String[] arguments) throws Exception {
        int port = Integer.parseInt(arguments[0]);
        RedisClient redis = RedisClient.create("127.0.0.1", port);
        for (Lockfence locks : List.of(
                JedisLockfence.create(redis),
                LettuceLockfence.create(io.lettuce.core.RedisClient.create("redis://127.0.0.1:" + port)))) {
            redis.flushAll();
            try (locks) {
                redis.set("binary".getBytes(), new byte[] {(byte) 0xff});
                locks(locks);
                shedLock(locks);
            }
        }
        exceptions();
        System.out.println("all as in 1.1.0");
        System.exit(0);
    }

    static void locks(Lockfence locks) throws Exception {
        try (HeldLock lock = locks.acquire("a")) {
            expect(lock.call("GET", "binary") instanceof byte[] bytes && bytes.length == 1);
        }
        expect(locks.getLock("b").equals(locks.getLock("b")));
        var loss = new CompletableFuture<LockLostException>();
        HeldLock brief = locks.acquire("c", LockOptions.defaults().maxHold(Duration.ofMillis(50)));
        brief.onLoss(loss::complete);
        loss.get(1, TimeUnit.MINUTES);
        expect(!brief.isHeld());
    }

    static void shedLock(Lockfence locks) {
        var job = new LockConfiguration(Instant.now(), "job", Duration.ofHours(1), Duration.ZERO);
        for (LockProvider provider : List.<LockProvider>of(
                new LockfenceLockProvider(locks, "app"), LockfenceLockProvider.renewing(locks, "app"))) {
            SimpleLock lock = provider.lock(job).orElseThrow();
            expect(locks.info("app:job").isPresent());
            lock.unlock();
        }
    }

    static void exceptions() {
        Throwable cause = new LockfenceException("why", new LockfenceException("why"));
        expect(new UnavailableException("why", true).mayHaveRun());
        expect(new UnavailableException("why", cause, false).getCause() == cause);
        expect(new PartlyAppliedException(2, "why").failedCommand() == 2);
        for (var error : List.of(new FencedException("why"), new LockHeldException("why"), new LockLostException("why"))) {
            expect(error.getMessage().equals("why"));
        }
    }

    static void expect(boolean holds) {
        if (!holds) {
            throw new AssertionError();
        }
    }
}
