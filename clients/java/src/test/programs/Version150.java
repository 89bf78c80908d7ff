import java.time.Duration;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.TimeUnit;
import java.util.logging.Logger;
import lockfence.*;
import redis.clients.jedis.RedisClient;

/** Relies on what version 1.5.0 promised, and is never to be changed. Its argument is the port of a server. */
public class Version150 {
    static final Logger LOGGER = Logger.getLogger("lockfence");
    static final LockOptions LONG =
            LockOptions.defaults().ttl(Duration.ofHours(1)).maxWait(Duration.ofMinutes(1));

    public static void main(String[] arguments) throws Exception {
        int port = Integer.parseInt(arguments[0]);
        RedisClient redis = RedisClient.create("127.0.0.1", port);
        CompletableFuture<Void> stalled = new CompletableFuture<>();
        LOGGER.setFilter(line -> {
            stalled.complete(null);
            return new CompletableFuture<Boolean>().join();
        });
        for (Lockfence locks : List.of(
                JedisLockfence.create(redis),
                LettuceLockfence.create(io.lettuce.core.RedisClient.create("redis://127.0.0.1:" + port)))) {
            try (locks) {
                HeldLock group = loseGroup(locks, redis, LONG);
                if (locks.tryAcquire("b").isPresent()) {
                    throw new AssertionError("the other lock was free before its holder let go");
                }
                expect(LockLostException.class, group::close);
                loseGroup(locks, redis, LONG.maxHold(Duration.ofMillis(500)));
                locks.acquire("b", LONG).close();
            }
        }
        stalled.get(1, TimeUnit.MINUTES);
        System.out.println("all as in 1.5.0");
        System.exit(0);
    }

    /** The holder hears of the loss, although the log is stalled. */
    static HeldLock loseGroup(Lockfence locks, RedisClient redis, LockOptions options) throws Exception {
        HeldLock group = locks.acquireAll(List.of("a", "b"), options);
        CompletableFuture<LockLostException> loss = new CompletableFuture<>();
        group.onLoss(loss::complete);
        redis.del("a");
        expect(FencedException.class, () -> group.write("key", 1));
        loss.get(1, TimeUnit.MINUTES);
        return group;
    }

    static void expect(Class<? extends LockfenceException> kind, Runnable call) {
        try {
            call.run();
            throw new AssertionError("no " + kind.getSimpleName());
        } catch (LockfenceException failure) {
            if (!kind.isInstance(failure)) {
                throw failure;
            }
        }
    }
}
