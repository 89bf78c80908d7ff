import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.util.ArrayList;
import java.util.Collections;
import java.util.List;
import java.util.concurrent.Callable;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.Future;
import java.util.concurrent.TimeUnit;
import java.util.stream.IntStream;
import lockfence.LockOptions;
import lockfence.Lockfence;
import org.redisson.api.RLock;
import org.redisson.api.RPermitExpirableSemaphore;
import org.redisson.api.RedissonClient;

/** Many locks at once with lockfence or Redisson; src/libraries/batch.rs describes the input and output. */
@SuppressWarnings("DefaultPackage") // a program of one file
public final class Batch {
    private static final long TTL_SECONDS = 30;
    private static final double NANOS_PER_SECOND = 1e9;
    private static final ExecutorService THREADS = Executors.newCachedThreadPool();

    /** Acquires what one holder needs. Closing the result releases it. */
    private interface Holder extends Callable<AutoCloseable> {}

    private interface Library {
        /** Prepares a round, before its time is taken. */
        List<Holder> holders(String name, String kind, int count);
    }

    private Batch() {}

    public static void main(String[] arguments) throws Exception {
        Library library = connect(arguments[0], Integer.parseInt(arguments[1]));
        BufferedReader rounds = new BufferedReader(new InputStreamReader(System.in, UTF_8));
        for (String line = rounds.readLine(); line != null; line = rounds.readLine()) {
            String[] words = line.split(" ", -1);
            System.out.println(round(library.holders(words[0], words[1], Integer.parseInt(words[2]))));
        }
        System.exit(0);
    }

    private static Library connect(String driver, int port) {
        return switch (driver) {
            case "redisson" -> redisson(Load.redissonClient(port));
            case "redisson with one hash" -> redissonWithOneHash(Load.redissonClient(port));
            default -> ours(Load.lockfence(driver, port));
        };
    }

    private static Library ours(Lockfence locks) {
        LockOptions options = LockOptions.defaults();
        return (name, kind, count) -> switch (kind) {
            case "readers" -> Collections.nCopies(count, () -> locks.acquire(name, options.shared()));
            case "semaphore" -> Collections.nCopies(count, () -> locks.acquire(name, options.limit(count)));
            case "group" -> List.of(() -> locks.acquireAll(numbered(name, count)));
            default ->
                numbered(name, count).stream()
                        .<Holder>map(own -> () -> locks.acquire(own))
                        .toList();
        };
    }

    private static Library redisson(RedissonClient client) {
        return (name, kind, count) -> switch (kind) {
            case "readers" ->
                Collections.nCopies(count, holder(client.getReadWriteLock(name).readLock()));
            case "semaphore" -> permits(client.getPermitExpirableSemaphore(name), count);
            case "group" -> {
                RLock[] members =
                        numbered(name, count).stream().map(client::getLock).toArray(RLock[]::new);
                yield List.of(holder(client.getMultiLock(members)));
            }
            default ->
                numbered(name, count).stream()
                        .map(own -> holder(client.getLock(own)))
                        .toList();
        };
    }

    /** Redisson's other multi-lock, whose members are the fields of one hash. */
    private static Library redissonWithOneHash(RedissonClient client) {
        return (name, kind, count) -> List.of(holder(client.getMultiLock(name, List.copyOf(numbered(name, count)))));
    }

    /** Uses the watchdog, because a multi-lock with a fixed lease sets the expiry of each member separately. */
    private static Holder holder(RLock lock) {
        return () -> {
            lock.lock();
            return lock::unlock;
        };
    }

    private static List<Holder> permits(RPermitExpirableSemaphore semaphore, int count) {
        semaphore.trySetPermits(count);
        return Collections.nCopies(count, () -> {
            String permit = semaphore.acquire(TTL_SECONDS, TimeUnit.SECONDS);
            return () -> semaphore.release(permit);
        });
    }

    private static List<String> numbered(String name, int count) {
        return IntStream.range(0, count).mapToObj(number -> name + ":" + number).toList();
    }

    /** Each holder keeps its thread, because a Redisson lock belongs to the thread that acquired it. */
    private static String round(List<Holder> holders) throws Exception {
        CountDownLatch acquiring = new CountDownLatch(holders.size());
        CountDownLatch holding = new CountDownLatch(1);
        List<Future<?>> all = new ArrayList<>();
        long began = System.nanoTime();
        for (Holder holder : holders) {
            all.add(THREADS.submit(() -> {
                AutoCloseable lock;
                try {
                    lock = holder.call();
                } finally {
                    acquiring.countDown();
                }
                holding.await();
                lock.close();
                return null;
            }));
        }
        acquiring.await();
        long acquired = System.nanoTime();
        holding.countDown();
        for (Future<?> holder : all) {
            holder.get();
        }
        return (acquired - began) / NANOS_PER_SECOND + " " + (System.nanoTime() - acquired) / NANOS_PER_SECOND;
    }
}
