import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.util.concurrent.TimeUnit;
import java.util.function.Function;
import lockfence.JedisLockfence;
import lockfence.LettuceLockfence;
import lockfence.Lockfence;
import org.redisson.Redisson;
import org.redisson.api.RLock;
import org.redisson.api.RedissonClient;
import org.redisson.config.Config;

/** The worker for Java's libraries; src/libraries/team.rs describes its input and output. */
@SuppressWarnings("DefaultPackage") // a program of one file
public final class Worker {
    private static final long TTL_SECONDS = 30;
    private static final double NANOS_PER_MS = 1e6;

    private interface Library {
        /** Takes the lock. Closing the result releases it. */
        AutoCloseable take(String name, String setting) throws InterruptedException;
    }

    private Worker() {}

    public static void main(String[] arguments) throws Exception {
        Library library = connect(arguments[0], "redis://127.0.0.1:" + arguments[1]);
        System.out.println(versionOf(arguments[0]));

        BufferedReader rounds = new BufferedReader(new InputStreamReader(System.in, UTF_8));
        for (String line = rounds.readLine(); line != null; line = rounds.readLine()) {
            String[] words = line.split(" ", -1);
            System.out.println(race(library, words[0], Long.parseLong(words[1]), Long.parseLong(words[2]), words[3]));
        }
        System.exit(0);
    }

    private static String race(Library library, String name, long holdMs, long roundMs, String setting)
            throws Exception {
        long end = System.nanoTime() + TimeUnit.MILLISECONDS.toNanos(roundMs);
        long grants = 0;
        long longest = 0;
        for (long asked = System.nanoTime(); asked - end < 0; asked = System.nanoTime()) {
            long granted;
            try (AutoCloseable lock = library.take(name, setting)) {
                granted = System.nanoTime();
                if (holdMs > 0) {
                    Thread.sleep(holdMs);
                }
            }
            longest = Math.max(longest, granted - asked);
            grants += granted - end < 0 ? 1 : 0;
        }
        return grants + " " + longest / NANOS_PER_MS;
    }

    private static Library connect(String library, String url) {
        return switch (library) {
            case "lockfence-jedis" -> ours(JedisLockfence.create(redis.clients.jedis.RedisClient.create(url)));
            case "lockfence-lettuce" -> ours(LettuceLockfence.create(io.lettuce.core.RedisClient.create(url)));
            case "redisson" -> redisson(url, client -> client::getLock);
            case "redisson-fair" -> redisson(url, client -> client::getFairLock);
            case "redisson-write" ->
                redisson(url, client -> name -> client.getReadWriteLock(name).writeLock());
            default -> throw new IllegalArgumentException("unknown library: " + library);
        };
    }

    private static Library ours(Lockfence locks) {
        return (name, setting) -> locks.acquire(name);
    }

    /** The setting {@code tuned} has a fixed lease in place of the watchdog, and does not ask for replicas. */
    private static Library redisson(String url, Function<RedissonClient, Function<String, RLock>> kind) {
        Function<String, RLock> usual = kind.apply(redissonClient(url, new Config()));
        Function<String, RLock> tuned = kind.apply(redissonClient(url, new Config().setCheckLockSyncedSlaves(false)));
        return (name, setting) -> {
            RLock lock;
            if (setting.equals("default")) {
                lock = usual.apply(name);
                lock.lock();
            } else {
                lock = tuned.apply(name);
                lock.lock(TTL_SECONDS, TimeUnit.SECONDS);
            }
            return lock::unlock;
        };
    }

    private static RedissonClient redissonClient(String url, Config config) {
        config.useSingleServer().setAddress(url);
        return Redisson.create(config);
    }

    /** From the name of the jar. */
    private static String versionOf(String library) {
        Class<?> type = library.startsWith("redisson") ? Redisson.class : Lockfence.class;
        String jar = type.getProtectionDomain().getCodeSource().getLocation().getPath();
        return jar.substring(jar.lastIndexOf('-') + 1, jar.length() - ".jar".length());
    }
}
