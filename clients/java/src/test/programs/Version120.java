import java.util.Collections;
import java.util.HashSet;
import java.util.List;
import java.util.Set;
import java.util.concurrent.Callable;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.Future;
import lockfence.*;
import redis.clients.jedis.RedisClient;

/**
 * Relies on what version 1.2.0 promised, and is never to be changed. Its argument is the port of a primary that waits for
 * its replicas.
 */
public class Version120 {
    public static void main(String[] arguments) throws Exception {
        int port = Integer.parseInt(arguments[0]);
        RedisClient redis = RedisClient.create("127.0.0.1", port);
        for (Lockfence locks : List.of(
                JedisLockfence.create(redis),
                LettuceLockfence.create(io.lettuce.core.RedisClient.create("redis://127.0.0.1:" + port)))) {
            redis.flushAll();
            try (locks) {
                batch(locks);
                tryAfterAnInterrupt(locks);
            }
        }
        System.out.println("all as in 1.2.0");
        System.exit(0);
    }

    static void batch(Lockfence locks) throws Exception {
        ExecutorService threads = Executors.newCachedThreadPool();
        try (HeldLock lock = locks.acquire("a")) {
            Callable<Object> write = () -> lock.call("INCR", "n");
            Set<Object> counts = new HashSet<>();
            for (Future<Object> count : threads.invokeAll(Collections.nCopies(30, write))) {
                expect(counts.add(count.get()));
            }
            expect(lock.transaction(tx -> tx.call("INCR", "n")).equals(List.of(31L)));
            expect("31".equals(lock.call("GET", "n")));
        } finally {
            threads.shutdown();
        }
    }

    static void tryAfterAnInterrupt(Lockfence locks) {
        FencedLock lock = locks.getLock("b");
        Thread.currentThread().interrupt();
        expect(lock.tryLock());
        expect(Thread.interrupted());
        lock.unlock();
    }

    static void expect(boolean holds) {
        if (!holds) {
            throw new AssertionError();
        }
    }
}
