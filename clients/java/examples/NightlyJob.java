import java.time.Duration;
import java.time.Instant;
import lockfence.HeldLock;
import lockfence.JedisLockfence;
import lockfence.LockHeldException;
import lockfence.LockOptions;
import lockfence.Lockfence;
import lockfence.UnavailableException;
import redis.clients.jedis.*;

/**
 * Start this on several hosts at once: one runs the job, and the others skip it after a minute. Its arguments are the
 * server, such as {@code 127.0.0.1:7379}, and the job's name.
 *
 * <p>For Sentinel, replace the line that makes {@code jedis} with the login in the README. Jedis then fails at its
 * start if all sentinels are down.
 */
@SuppressWarnings("DefaultPackage")
public final class NightlyJob {
    /** Outlasts a pause or a failover. */
    private static final Duration WAIT = Duration.ofMinutes(1);
    /** Outlasts the other hosts' waits. */
    private static final Duration HOLD = Duration.ofMinutes(5);
    /** Outlasts HOLD, so the lock stays even if the release fails. */
    private static final Duration TTL = Duration.ofMinutes(6);

    public static void main(String[] arguments) throws InterruptedException {
        UnifiedJedis jedis = RedisClient.create(HostAndPort.from(arguments[0]));
        try (jedis;
                Lockfence locks = JedisLockfence.create(jedis)) {
            run(locks, "{report}:" + arguments[1]);
        }
    }

    private static void run(Lockfence locks, String key) throws InterruptedException {
        LockOptions options = LockOptions.defaults().maxWait(WAIT).ttl(TTL).holdAtLeast(HOLD);
        try (HeldLock lock = locks.acquire("lock:" + key, options)) {
            System.out.println("running the job");
            Thread.sleep(2000); // your work
            save(lock, key, "done");
        } catch (LockHeldException held) {
            System.out.println("skipped: " + held.getMessage());
        }
    }

    /** A write that has failed may have run. This one is safe to repeat, unlike an INCRBY. */
    private static void save(HeldLock lock, String key, String result) throws InterruptedException {
        Instant deadline = Instant.now().plus(WAIT);
        while (true) {
            try {
                lock.write(key, result);
                return;
            } catch (UnavailableException failure) {
                if (Instant.now().isAfter(deadline)) {
                    throw failure;
                }
                System.err.println("not saved yet: " + failure.getMessage());
                Thread.sleep(1000);
            }
        }
    }
}
