import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Collections;
import java.util.List;
import java.util.Optional;
import java.util.concurrent.Callable;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.Future;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.stream.IntStream;
import lockfence.LockHeldException;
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

    private interface Reader {
        /** Acquires a shared lock, or returns nothing if the wait ends first. */
        Optional<AutoCloseable> acquire(String name, Duration wait) throws InterruptedException;
    }

    private record Client(Library library, Reader reader) {}

    private record Pace(Duration gap, Duration hold, Duration maxWait) {}

    private Batch() {}

    public static void main(String[] arguments) throws Exception {
        Client client = connect(arguments[0], Integer.parseInt(arguments[1]));
        BufferedReader rounds = new BufferedReader(new InputStreamReader(System.in, UTF_8));
        for (String line = rounds.readLine(); line != null; line = rounds.readLine()) {
            String[] words = line.split(" ", -1);
            int count = Integer.parseInt(words[2]);
            if (words[1].equals("stream")) {
                Pace pace = new Pace(millis(words[3]), millis(words[4]), millis(words[5]));
                System.out.println(stream(client.reader(), words[0], count, pace));
            } else {
                System.out.println(round(client.library().holders(words[0], words[1], count)));
            }
        }
        System.exit(0);
    }

    private static Duration millis(String word) {
        return Duration.ofMillis(Long.parseLong(word));
    }

    private static Client connect(String driver, int port) {
        if (driver.startsWith("redisson")) {
            RedissonClient client = Load.redissonClient(port);
            Library library = driver.equals("redisson with one hash") ? redissonWithOneHash(client) : redisson(client);
            return new Client(library, redissonReader(client));
        }
        Lockfence locks = Load.lockfence(driver, port);
        return new Client(ours(locks), ourReader(locks));
    }

    private static Reader ourReader(Lockfence locks) {
        LockOptions shared = LockOptions.defaults().shared();
        return (name, wait) -> {
            try {
                return Optional.of(locks.acquire(name, shared.maxWait(wait)));
            } catch (LockHeldException timedOut) {
                return Optional.empty();
            }
        };
    }

    /** The fixed lease saves Redisson the work of its watchdog. */
    private static Reader redissonReader(RedissonClient client) {
        return (name, wait) -> {
            RLock lock = client.getReadWriteLock(name).readLock();
            return lock.tryLock(wait.toMillis(), TimeUnit.SECONDS.toMillis(TTL_SECONDS), TimeUnit.MILLISECONDS)
                    ? Optional.of(lock::unlock)
                    : Optional.empty();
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

    private static String stream(Reader reader, String name, int count, Pace pace) throws Exception {
        AtomicInteger admitted = new AtomicInteger();
        Callable<Long> read = () -> {
            long asked = System.nanoTime();
            Optional<AutoCloseable> lock = reader.acquire(name, pace.maxWait());
            long waited = System.nanoTime() - asked;
            if (lock.isPresent()) {
                admitted.incrementAndGet();
                Thread.sleep(pace.hold().toMillis());
                lock.get().close();
            }
            return waited;
        };
        List<Future<Long>> waits = new ArrayList<>();
        long began = System.nanoTime();
        for (int number = 0; number < count; number++) {
            TimeUnit.NANOSECONDS.sleep(began + number * pace.gap().toNanos() - System.nanoTime());
            waits.add(THREADS.submit(read));
        }
        long longest = 0;
        for (Future<Long> waited : waits) {
            longest = Math.max(longest, waited.get());
        }
        return admitted + " " + longest / NANOS_PER_SECOND;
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
