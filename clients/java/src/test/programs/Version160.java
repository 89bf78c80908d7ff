import java.time.Duration;
import java.util.List;
import lockfence.*;
import redis.clients.jedis.RedisClient;

/**
 * Relies on what version 1.6.0 promised, and is never to be changed. Its arguments are the ports of a server with the
 * module and of one without.
 */
public class Version160 {
    static final LockOptions LONG =
            LockOptions.defaults().ttl(Duration.ofHours(1)).maxWait(Duration.ofMinutes(1));

    public static void main(String[] arguments) throws Exception {
        try (RedisClient redis = RedisClient.create("127.0.0.1", Integer.parseInt(arguments[0]));
                RedisClient store = RedisClient.create("127.0.0.1", Integer.parseInt(arguments[1]));
                Lockfence locks = JedisLockfence.create(redis);
                Lockfence data = JedisLockfence.create(store)) {
            HeldLock first = locks.acquire("a", LONG);
            String text = first.detach();
            first.close();
            HeldLock lock = locks.resume(text);
            equal(first.token(), lock.token());

            Fence fence = lock.fence(data, Duration.ofHours(1));
            equal(true, store.ttl("fence:a") > 60);
            fence.check();
            equal(true, fence.write("n", 1));
            equal(false, fence.write("n", 0, "NX"));
            List<Object> replies = fence.transaction(tx -> tx.call("INCR", "n"));
            equal(List.of(2L), replies);

            redis.del("a");
            expect(LockLostException.class, () -> locks.resume(text));
            try (HeldLock group = locks.acquireAll(List.of("a", "b"), LONG)) {
                Fence later = group.fence(data);
                expect(FencedException.class, fence::check);
                expect(FencedException.class, () -> fence.write("n", "late"));
                equal(3L, later.call("INCR", "n"));
            }
            equal("3", store.get("n"));
        }
        System.out.println("all as in 1.6.0");
    }

    static void equal(Object wanted, Object got) {
        if (!wanted.equals(got)) {
            throw new AssertionError("expected " + wanted + ", got " + got);
        }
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
