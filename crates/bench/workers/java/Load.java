import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.Future;
import java.util.concurrent.TimeUnit;
import lockfence.HeldLock;
import lockfence.JedisLockfence;
import lockfence.LettuceLockfence;
import lockfence.Lockfence;
import org.redisson.Redisson;
import org.redisson.api.RBucket;
import org.redisson.api.RLock;
import org.redisson.api.RedissonClient;
import org.redisson.client.codec.StringCodec;
import org.redisson.config.Config;
import org.redisson.config.ReadMode;
import redis.clients.jedis.ConnectionPoolConfig;
import redis.clients.jedis.RedisClient;

/** Many concurrent requests with lockfence or Redisson; src/libraries/load.rs describes the input and output. */
@SuppressWarnings("DefaultPackage") // a program of one file
public final class Load {
    private static final long TTL_SECONDS = 30;
    private static final double NANOS_PER_SECOND = 1e9;
    private static final ExecutorService THREADS = Executors.newCachedThreadPool();

    private record Work(int reads, int writes) {}

    private interface Cycle {
        /** Acquires a lock, reads and writes its data, and releases the lock. */
        void run(String name, Work work) throws InterruptedException;
    }

    private Load() {}

    public static void main(String[] arguments) throws Exception {
        Cycle cycle = connect(arguments[0], Integer.parseInt(arguments[1]));
        BufferedReader rounds = new BufferedReader(new InputStreamReader(System.in, UTF_8));
        for (String line = rounds.readLine(); line != null; line = rounds.readLine()) {
            String[] words = line.split(" ", -1);
            Work work = new Work(Integer.parseInt(words[3]), Integer.parseInt(words[4]));
            System.out.println(round(cycle, work, words[0], Integer.parseInt(words[1]), Long.parseLong(words[2])));
        }
        System.exit(0);
    }

    private static Cycle connect(String driver, int port) {
        return switch (driver) {
            case "redisson" -> redisson(redissonClient(port));
            case "redisson with replicas" -> redisson(waitingRedissonClient(port));
            default -> ours(lockfence(driver, port));
        };
    }

    static Lockfence lockfence(String driver, int port) {
        String url = "redis://127.0.0.1:" + port;
        return switch (driver) {
            case "lettuce" -> LettuceLockfence.create(io.lettuce.core.RedisClient.create(url));
            case "jedis" -> JedisLockfence.create(RedisClient.create(url));
            case "jedis with a pool of 64" -> JedisLockfence.create(jedisWithPoolOf(64, port));
            default -> throw new IllegalArgumentException("no such driver: " + driver);
        };
    }

    private static Cycle ours(Lockfence locks) {
        return (name, work) -> {
            try (HeldLock lock = locks.acquire(name)) {
                for (int done = 0; done < work.reads(); done++) {
                    lock.call("GET", name + ":data");
                }
                for (int done = 0; done < work.writes(); done++) {
                    lock.write(name + ":data", "value");
                }
            }
        };
    }

    /** Saves Redisson the work of its replica check and its default serialization. */
    static RedissonClient redissonClient(int port) {
        Config config = new Config().setCheckLockSyncedSlaves(false).setCodec(StringCodec.INSTANCE);
        config.useSingleServer().setAddress("redis://127.0.0.1:" + port);
        return Redisson.create(config);
    }

    /** Redisson does not wait for replicas in its configuration for a single server. */
    private static RedissonClient waitingRedissonClient(int port) {
        Config config = new Config().setCodec(StringCodec.INSTANCE);
        config.useMasterSlaveServers()
                .setMasterAddress("redis://127.0.0.1:" + port)
                .setReadMode(ReadMode.MASTER);
        return Redisson.create(config);
    }

    /** The fixed lease saves Redisson the work of its watchdog. */
    private static Cycle redisson(RedissonClient client) {
        return (name, work) -> {
            RLock lock = client.getLock(name);
            RBucket<String> data = client.getBucket(name + ":data");
            lock.lock(TTL_SECONDS, TimeUnit.SECONDS);
            try {
                for (int done = 0; done < work.reads(); done++) {
                    data.get();
                }
                for (int done = 0; done < work.writes(); done++) {
                    data.set("value");
                }
            } finally {
                lock.unlock();
            }
        };
    }

    private static RedisClient jedisWithPoolOf(int connections, int port) {
        ConnectionPoolConfig pool = new ConnectionPoolConfig();
        pool.setMaxTotal(connections);
        pool.setMaxIdle(connections);
        return RedisClient.builder()
                .hostAndPort("127.0.0.1", port)
                .poolConfig(pool)
                .build();
    }

    private static String round(Cycle cycle, Work work, String name, int requests, long roundMs)
            throws InterruptedException, ExecutionException {
        long began = System.nanoTime();
        long end = began + TimeUnit.MILLISECONDS.toNanos(roundMs);
        List<Future<Long>> all = new ArrayList<>();
        for (int number = 0; number < requests; number++) {
            String own = name + ":" + number;
            all.add(THREADS.submit(() -> repeat(cycle, work, own, end)));
        }
        long turns = 0;
        for (Future<Long> request : all) {
            turns += request.get();
        }
        return turns + " " + (System.nanoTime() - began) / NANOS_PER_SECOND;
    }

    private static long repeat(Cycle cycle, Work work, String name, long end) throws InterruptedException {
        long turns = 0;
        while (System.nanoTime() - end < 0) {
            cycle.run(name, work);
            turns++;
        }
        return turns;
    }
}
