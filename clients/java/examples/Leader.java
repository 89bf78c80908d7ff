import lockfence.FencedException;
import lockfence.HeldLock;
import lockfence.JedisLockfence;
import lockfence.LockLostException;
import lockfence.LockOptions;
import lockfence.Lockfence;
import lockfence.UnavailableException;
import redis.clients.jedis.*;

/**
 * Start this several times: one process leads, and the next takes over when it ends or loses the lock. Its arguments
 * are the server, such as {@code 127.0.0.1:7379}, and a name.
 *
 * <p>For Sentinel, replace the line that makes {@code jedis} with the login in the README. Jedis then fails at its
 * start if all sentinels are down.
 */
@SuppressWarnings("DefaultPackage")
public final class Leader {
    public static void main(String[] arguments) {
        Thread main = Thread.currentThread();
        Runtime.getRuntime().addShutdownHook(new Thread(() -> stop(main)));

        // The default TTL of 30 s outlasts a failover.
        LockOptions options = LockOptions.defaults().holder(arguments[1]);
        UnifiedJedis jedis = RedisClient.create(HostAndPort.from(arguments[0]));
        try (jedis;
                Lockfence locks = JedisLockfence.create(jedis)) {
            while (true) {
                // This wait goes on through outages.
                try (HeldLock term = locks.acquire("lock:{report}:leader", options)) {
                    lead(term);
                } catch (LockLostException | FencedException lost) {
                    System.out.println("stepped down");
                }
            }
        } catch (InterruptedException shutdown) {
            System.out.println("stopped");
        }
    }

    private static void lead(HeldLock term) throws InterruptedException {
        System.out.println("leading");
        while (term.isHeld()) {
            try {
                // The server rejects this write once there is a new leader.
                term.write("{report}:leader:heartbeat", System.currentTimeMillis());
            } catch (UnavailableException failure) {
                // In a pause or a failover, a write fails although this process still leads.
                System.err.println("no heartbeat: " + failure.getMessage());
            }
            Thread.sleep(500);
        }
    }

    /** At TERM, Java ends when its hooks have ended. So this one waits until the lock is released. */
    private static void stop(Thread main) {
        main.interrupt();
        try {
            main.join(10_000);
        } catch (InterruptedException again) {
            Thread.currentThread().interrupt();
        }
    }
}
