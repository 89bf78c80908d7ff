import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.function.Consumer;
import lockfence.*;
import redis.clients.jedis.RedisClient;

/** Relies on what version 1.9.0 promised, and is never to be changed. Its argument is the port of a server. */
public class Version190 {
    static final LockOptions LONG =
            LockOptions.defaults().ttl(Duration.ofHours(1)).maxWait(Duration.ofMinutes(1));

    public static void main(String[] arguments) throws Exception {
        List<LockEvent> events = new ArrayList<>();
        Consumer<LockEvent> observer = events::add;
        try (RedisClient redis = RedisClient.create("127.0.0.1", Integer.parseInt(arguments[0]));
                Lockfence locks = JedisLockfence.createObserved(redis, observer)) {
            FencedLock lock = locks.getLock("a", LONG);
            try (HeldLock group = locks.acquireAll(List.of("b", "a"), LONG)) {
                equal(true, lock.isLocked());
                equal(false, lock.tryLock());
            }
            equal(false, lock.isLocked());

            lock.lock();
            redis.del("a");
            try {
                lock.unlock();
                throw new AssertionError("no LockLostException");
            } catch (LockLostException lost) {
                LockEvent last = events.get(events.size() - 1);
                equal(LockEvent.Phase.HOLD, last.phase());
                equal(LockEvent.Outcome.LOST, last.outcome());
                equal(lost, last.error().orElseThrow());
                equal(false, last.duration().isNegative());
            }
        }
        equal(
                List.of("wait [a, b] granted", "wait [a] held", "hold [a, b] released", "wait [a] granted", "hold [a] lost"),
                events.stream()
                        .map(event -> event.phase().label() + " " + event.names() + " " + event.outcome().label())
                        .toList());
        System.out.println("all as in 1.9.0");
    }

    static void equal(Object wanted, Object got) {
        if (!wanted.equals(got)) {
            throw new AssertionError("expected " + wanted + ", got " + got);
        }
    }
}
