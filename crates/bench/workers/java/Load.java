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
import redis.clients.jedis.ConnectionPoolConfig;
import redis.clients.jedis.RedisClient;

/** Many concurrent requests with the Java library; src/libraries/load.rs describes the input and output. */
@SuppressWarnings("DefaultPackage") // a program of one file
public final class Load {
    private static final double NANOS_PER_SECOND = 1e9;
    private static final ExecutorService THREADS = Executors.newCachedThreadPool();

    private Load() {}

    public static void main(String[] arguments) throws Exception {
        Lockfence locks = connect(arguments[0], Integer.parseInt(arguments[1]));
        BufferedReader rounds = new BufferedReader(new InputStreamReader(System.in, UTF_8));
        for (String line = rounds.readLine(); line != null; line = rounds.readLine()) {
            String[] words = line.split(" ", -1);
            System.out.println(rate(locks, words[0], Integer.parseInt(words[1]), Long.parseLong(words[2])));
        }
        System.exit(0);
    }

    private static Lockfence connect(String driver, int port) {
        String url = "redis://127.0.0.1:" + port;
        return switch (driver) {
            case "lettuce" -> LettuceLockfence.create(io.lettuce.core.RedisClient.create(url));
            case "jedis" -> JedisLockfence.create(RedisClient.create(url));
            case "jedis with a pool of 64" -> JedisLockfence.create(jedisWithPoolOf(64, port));
            default -> throw new IllegalArgumentException("no such driver: " + driver);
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

    private static double rate(Lockfence locks, String name, int requests, long roundMs)
            throws InterruptedException, ExecutionException {
        long began = System.nanoTime();
        long end = began + TimeUnit.MILLISECONDS.toNanos(roundMs);
        List<Future<Long>> all = new ArrayList<>();
        for (int number = 0; number < requests; number++) {
            String own = name + ":" + number;
            all.add(THREADS.submit(() -> repeat(locks, own, end)));
        }
        long turns = 0;
        for (Future<Long> request : all) {
            turns += request.get();
        }
        return turns * NANOS_PER_SECOND / (System.nanoTime() - began);
    }

    private static long repeat(Lockfence locks, String name, long end) throws InterruptedException {
        long turns = 0;
        while (System.nanoTime() - end < 0) {
            try (HeldLock lock = locks.acquire(name)) {
                lock.write(name + ":data", "value");
            }
            turns++;
        }
        return turns;
    }
}
