package lockfence;

import static lockfence.kit.Checks.eventually;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertTrue;

import io.lettuce.core.ClientOptions;
import io.lettuce.core.RedisClient;
import io.lettuce.core.RedisURI;
import io.lettuce.core.event.command.CommandListener;
import io.lettuce.core.event.command.CommandSucceededEvent;
import io.lettuce.core.protocol.RedisCommand;
import io.lettuce.core.resource.ClientResources;
import io.lettuce.core.tracing.LettuceObservationContext;
import io.lettuce.core.tracing.MicrometerTracing;
import io.micrometer.observation.Observation;
import io.micrometer.observation.ObservationHandler;
import io.micrometer.observation.ObservationRegistry;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Queue;
import java.util.concurrent.ConcurrentLinkedQueue;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.atomic.AtomicLong;
import java.util.function.Predicate;
import java.util.stream.IntStream;
import java.util.stream.LongStream;
import lockfence.kit.Proxy;
import lockfence.kit.Scenario;
import lockfence.kit.Server;
import lockfence.kit.Task;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;

/** Many requests at a primary with {@code lockfence.replica-wait-ms}. Each held reply stands for one round trip. */
class DeferralTest extends Scenario {
    private static final Duration FAR = Duration.ofMillis(20);

    private interface Job {
        Object run(int number) throws InterruptedException;
    }

    @ParameterizedTest
    @ValueSource(strings = {"single", "sentinel", "cluster"})
    void aCrowdSharesItsRoundTrips(String topology) throws Exception {
        Server primary = topology.equals("cluster") ? clusterOfOne() : server();
        int port = primary.port();
        if (topology.equals("cluster")) {
            // A cluster's primary goes on without replicas. Here the way to the primary makes the requests overlap.
            primary.send(
                    "CONFIG",
                    "SET",
                    "cluster-announce-port",
                    own(new Proxy(primary, FAR)).port());
            waitForReplicas(primary);
        } else {
            replicate(primary, FAR);
            port = topology.equals("sentinel") ? own(Server.sentinelOf(primary)).port() : port;
        }
        Lockfence locks = connect("lettuce", topology, port);
        List<Object> replies = together(200, number -> {
            String key = "{" + number + "}n";
            try (HeldLock lock = locks.acquire("{" + number + "}", LONG)) {
                lock.check();
                return List.of(
                        lock.write(key, number),
                        lock.write(key, 0, "NX"),
                        lock.call("MGET", key, key),
                        lock.transaction(tx -> tx.call("INCR", key)),
                        locks.tryAcquire("{" + number + "}").isPresent());
            }
        });
        for (int number = 0; number < replies.size(); number++) {
            assertEquals(
                    List.of(true, false, List.of("" + number, "" + number), List.of(number + 1L), false),
                    replies.get(number));
        }
        assertHeldFewerThan(200 * 6 / 2, primary);
        assertNoErrorReply(primary);
    }

    @Test
    void aBatchOfWritesSucceedsAndCostsNoLock() throws Exception {
        Server primary = server();
        replicate(primary, FAR);
        Lockfence locks = connect("lettuce", primary);
        HeldLock bystander = locks.acquire("bystander", LONG.ttl(Duration.ofSeconds(10)));
        assertBatchSucceeds(locks.acquire("a", LONG), 1500);
        assertTrue(bystander.isHeld());
        assertHeldFewerThan(1500 / 2, primary);
    }

    @Test
    void aColdBurstSharesItsRoundTripsWithoutAQuestion() throws Exception {
        Server primary = server("--slowlog-log-slower-than", "0", "--slowlog-max-len", "100000");
        replicate(primary, FAR);
        Lockfence locks =
                own(LettuceLockfence.create(own(RedisClient.create(RedisURI.create(Server.HOST, primary.port())))));
        together(200, number -> locks.acquire("lock" + number, LONG));
        assertHeldFewerThan(200 / 2, primary);
        String requests = primary.send("SLOWLOG", "GET", -1).toString();
        assertTrue(requests.contains("DEFER"));
        assertFalse(requests.contains("WITHINFO") || requests.contains("LOCK.INFO"));
    }

    @Test
    void deferringBeginsAfterTheSettingIsTurnedOn() throws Exception {
        Server primary = server("--slowlog-log-slower-than", "0", "--slowlog-max-len", "100000");
        replicate(primary, FAR);
        primary.send("CONFIG", "SET", "lockfence.replica-wait-ms", 0);
        HeldLock lock = connect(
                        "lettuce", "single", own(new Proxy(primary, FAR)).port())
                .acquire("a", LONG);
        eventually(() -> {
            together(40, number -> lock.write("key", 1));
            return primary.send("SLOWLOG", "GET", -1).toString().contains(":DEFER");
        });
        waitForReplicas(primary);
        eventually(() -> {
            long held = primary.statistic("replies_held_total:");
            together(40, number -> lock.write("key", 1));
            return primary.statistic("replies_held_total:") - held < 40 / 2;
        });
    }

    @Test
    void aUserWhoMayNotConfirmGetsAllItsLocks() throws Exception {
        Server primary = server();
        replicate(primary, FAR);
        primary.send("ACL", "SETUSER", "default", "-fence.check");
        Lockfence locks = connect("lettuce", primary);
        List<Object> held = together(60, number -> locks.acquire("lock" + number, LONG));
        together(60, number -> ((HeldLock) held.get(number)).call("INCR", "n"));
        assertEquals("60", primary.send("GET", "n"));
        assertEquals(1, primary.count("lock59", "grants"));
    }

    @Test
    void aBlockingCommandOfTheProgramHoldsUpNoConfirmation() throws Exception {
        Server primary = server();
        replicate(primary, FAR);
        RedisClient client = own(RedisClient.create(RedisURI.create(Server.HOST, primary.port())));
        HeldLock lock = own(LettuceLockfence.create(client)).acquire("a", LONG);
        var popped = own(client.connect()).async().blpop(0, "empty");
        assertBatchSucceeds(lock, 30);
        assertEquals(List.of(31L), lock.transaction(tx -> tx.call("INCR", "n")));
        assertFalse(popped.isDone());
    }

    @Test
    void aConfirmationWaitsForRoomInLettucesQueue() throws Exception {
        Server primary = server();
        replicate(primary, FAR);
        RedisClient client = own(RedisClient.create(RedisURI.create(Server.HOST, primary.port())));
        client.setOptions(ClientOptions.builder().requestQueueSize(20).build());
        HeldLock lock = own(LettuceLockfence.create(client)).acquire("a", LONG);
        AtomicLong done = new AtomicLong();
        together(80, number -> {
            for (int tries = 0; tries < 100_000 && done.get() < 500; tries++) {
                try {
                    lock.call("INCR", "n");
                    done.incrementAndGet();
                } catch (UnavailableException refused) {
                    assertFalse(refused.mayHaveRun(), refused.getMessage());
                    Thread.sleep(5);
                }
            }
            return null;
        });
        assertEquals("" + done.get(), primary.send("GET", "n"));
    }

    /** A client with a listener cannot defer, so the writes that it sends together take longer than its time limit. */
    @Test
    void aBatchThatIsNotDeferredWaitsForAsLongAsRepliesCome() throws Exception {
        Server primary = server();
        replicate(primary, Duration.ofMillis(12));
        RedisURI uri = RedisURI.create(Server.HOST, primary.port());
        Lockfence locks = own(LettuceLockfence.create(clientWithListener(uri, new ConcurrentLinkedQueue<>())));
        assertBatchSucceeds(locks.acquire("a", LONG), 300);
        assertTrue(primary.statistic("replies_held_total:") > 300);
        assertNoErrorReply(primary);
    }

    /** The leases have a clock of their own, so that all renewals become due together. */
    @Test
    void theRenewalsOf2000LocksShareTheirRoundTripsAfterAPause() throws Exception {
        Server primary = server();
        Server replica = replicate(primary, FAR);
        primary.send("CONFIG", "SET", "lockfence.replica-wait-ms", 0);
        RedisClient client = own(RedisClient.create(RedisURI.create(Server.HOST, primary.port())));
        AtomicLong now = new AtomicLong();
        Lockfence locks = own(new Lockfence(new Session(new LettuceDriver(() -> client), new Clock() {
            @Override
            long nanoTime() {
                return now.get();
            }
        })));
        List<HeldLock> held = new ArrayList<>();
        for (int number = 0; number < 2000; number++) {
            held.add(locks.acquire("lock" + number, LONG));
        }
        waitForReplicas(primary);
        replica.pause();
        eventually(() -> primary.send("INFO", "lockfence").toString().contains("replica_wait_state:paused"));

        now.addAndGet(HOUR.dividedBy(2).toNanos());
        eventually(() -> primary.statistic("errorstat_NOREPLICAS:count=") >= 2000);
        replica.resume();
        waitForReplicas(primary);
        eventually(() -> {
            now.addAndGet(Duration.ofMillis(100).toNanos());
            return held.stream().allMatch(lock -> lock.remaining().toMinutes() > 30);
        });
        assertHeldFewerThan(2000 / 2, primary);
    }

    @ParameterizedTest
    @ValueSource(booleans = {false, true})
    void hooksSeeTheUsualCommandsAndReplies(boolean isTracer) throws Exception {
        Server primary = server();
        replicate(primary, FAR);
        Queue<RedisCommand<?, ?, ?>> seen = new ConcurrentLinkedQueue<>();
        RedisURI uri = RedisURI.create(Server.HOST, primary.port());
        RedisClient client = isTracer ? tracedClient(uri, seen) : clientWithListener(uri, seen);
        HeldLock lock = own(LettuceLockfence.create(client)).acquire("a", LONG);
        together(60, number -> lock.write("key", 1));

        eventually(() -> seen.stream().filter(named("FENCE.WRITE")).count() == 60);
        var acquire = seen.stream().filter(named("LOCK.ACQUIRE")).findFirst().orElseThrow();
        assertEquals(
                List.of("a", "owner", "ttl", "KEEP", "ms").size(),
                acquire.getArgs().count());
        assertEquals(lock.token(), acquire.getOutput().get());
        String usual = new LettuceCommand(Request.of("FENCE.WRITE", "a", lock.token(), "key", 1))
                .getArgs()
                .toCommandString();
        seen.stream().filter(named("FENCE.WRITE")).forEach(write -> {
            assertEquals(usual, write.getArgs().toCommandString());
            assertEquals("OK", write.getOutput().get());
        });
        assertEquals(isTracer, primary.statistic("replies_held_total:") < 61, "only the traced client defers");
    }

    private static Predicate<RedisCommand<?, ?, ?>> named(String name) {
        return command -> command.getType().toString().equals(name);
    }

    private RedisClient tracedClient(RedisURI uri, Queue<RedisCommand<?, ?, ?>> seen) {
        ObservationRegistry registry = ObservationRegistry.create();
        registry.observationConfig().observationHandler(new ObservationHandler<LettuceObservationContext>() {
            @Override
            public boolean supportsContext(Observation.Context context) {
                return context instanceof LettuceObservationContext;
            }

            @Override
            public void onStop(LettuceObservationContext context) {
                seen.add(context.getRequiredCommand());
            }
        });
        ClientResources resources = ClientResources.builder()
                .tracing(new MicrometerTracing(registry, "redis"))
                .build();
        own(() -> resources.shutdown().get());
        return own(RedisClient.create(resources, uri));
    }

    private RedisClient clientWithListener(RedisURI uri, Queue<RedisCommand<?, ?, ?>> seen) {
        RedisClient client = own(RedisClient.create(uri));
        client.addListener(new CommandListener() {
            @Override
            public void commandSucceeded(CommandSucceededEvent event) {
                seen.add(event.getCommand());
            }
        });
        return client;
    }

    private static void assertBatchSucceeds(HeldLock lock, int size) throws Exception {
        List<Object> counts = together(size, number -> lock.call("INCR", "n"));
        assertEquals(
                LongStream.rangeClosed(1, size).boxed().toList(),
                counts.stream().sorted().toList());
    }

    private static List<Object> together(int count, Job job) throws Exception {
        CountDownLatch ready = new CountDownLatch(count);
        List<Task<Object>> tasks = IntStream.range(0, count)
                .mapToObj(number -> Task.start(() -> {
                    ready.countDown();
                    ready.await();
                    return job.run(number);
                }))
                .toList();
        List<Object> results = new ArrayList<>();
        for (Task<Object> task : tasks) {
            results.add(task.result());
        }
        return results;
    }

    private static void assertHeldFewerThan(long limit, Server primary) {
        long held = primary.statistic("replies_held_total:");
        assertTrue(0 < held && held < limit, held + " replies were held");
    }

    private static void assertNoErrorReply(Server server) {
        String statistics = (String) server.send("INFO", "commandstats");
        assertFalse(statistics.matches("(?si).*_(lock|fence)\\.[^\n]*failed_calls=[1-9].*"), statistics);
    }
}
