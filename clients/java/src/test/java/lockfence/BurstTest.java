package lockfence;

import static lockfence.kit.Checks.assertContains;
import static lockfence.kit.Checks.eventually;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertInstanceOf;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.time.Duration;
import java.util.List;
import java.util.Optional;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.atomic.AtomicLong;
import java.util.stream.IntStream;
import lockfence.conformance.JedisClients;
import lockfence.kit.Checks;
import lockfence.kit.EachDriver;
import lockfence.kit.Proxy;
import lockfence.kit.Scenario;
import lockfence.kit.Server;
import lockfence.kit.Task;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.function.Executable;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;
import redis.clients.jedis.ConnectionPoolConfig;
import redis.clients.jedis.DefaultJedisClientConfig;
import redis.clients.jedis.HostAndPort;

/** What a burst of 100,000 waiters needs. Each test brings about one of its conditions with a few threads. */
class BurstTest extends Scenario {
    private static final int LIMIT = 100_000;

    @Test
    void aWaiterPastTheLimitIsRefused() throws Exception {
        Server server = server();
        Session session = new Session(patientDriver(server.port()), Clock.SYSTEM);
        Lockfence locks = own(new Lockfence(session));
        session.waits.count.set(LIMIT - 1);
        server.occupy("busy");
        Task<?> last = Task.run(locks.getLock("busy", LONG)::lock);
        eventually(() -> server.count("busy", "waiters") == 1);
        List<Executable> acquires = List.of(
                () -> locks.acquire("busy"),
                () -> locks.acquireAll(List.of("a", "b")),
                () -> locks.tryAcquire("a"),
                locks.getLock("busy")::lock);
        for (Executable acquire : acquires) {
            UnavailableException refusal = assertThrows(UnavailableException.class, acquire);
            assertContains(LIMIT + " waiters", refusal);
            assertFalse(refusal.mayHaveRun());
        }
        server.vacate("busy");
        last.result();
        assertEquals(LIMIT - 1, session.waits.count.get());
    }

    @Test
    void theWaitersOfALargeBurstSleepUntilCloseWakesThem() throws Exception {
        Server server = server();
        AtomicLong longestSleep = new AtomicLong();
        Session session = new Session(patientDriver(server.port()), new Clock() {
            @Override
            boolean await(CompletableFuture<?> future, long nanos) throws InterruptedException {
                if (Thread.currentThread().getName().equals("behind")) {
                    longestSleep.accumulateAndGet(nanos, Math::max);
                }
                return super.await(future, nanos);
            }
        });
        Lockfence locks = own(new Lockfence(session));
        session.waits.count.set(LIMIT - 1);
        session.queues.join("a", Deadline.after(HOUR)); // a first waiter that never leaves
        Task<HeldLock> behind = Task.start(() -> {
            Thread.currentThread().setName("behind");
            return locks.acquire("a");
        });
        eventually(() -> longestSleep.get() > Checks.PATIENCE.toNanos());
        locks.close();
        assertInstanceOf(IllegalStateException.class, behind.failure());
    }

    @ParameterizedTest
    @ValueSource(booleans = {false, true})
    void aRequestWhoseWaitHasEndedStillGetsItsTurn(boolean timesOutSoon) throws Exception {
        Turnstile turnstile = new Turnstile(1, () -> timesOutSoon);
        CompletableFuture<Object> ahead = new CompletableFuture<>();
        var unused = turnstile.passLater("node", () -> ahead);
        Optional<Deadline> longAgo = Optional.of(Deadline.after(HOUR.negated()));
        Task<Object> late = Task.start(() -> turnstile.pass("node", longAgo, () -> "answer"));
        eventually(late::isWaitingOrDone);
        ahead.complete("answer");
        assertEquals("answer", late.result());
    }

    @Test
    void aLeaseDoesNotCountTheTimeBehindOtherRequests() throws Exception {
        Server server = server();
        Proxy proxy = own(new Proxy(server));
        AtomicLong now = new AtomicLong();
        Lockfence locks = own(new Lockfence(new Session(patientDriver(proxy.port()), new Clock() {
            @Override
            long nanoTime() {
                return now.get();
            }
        })));
        CountDownLatch replies = proxy.holdRepliesFrom("ahead");
        IntStream.range(0, JedisDriver.MIN_WIDTH)
                .forEach(number -> Task.start(() -> locks.tryAcquire("ahead" + number)));
        eventually(() -> server.statistic("cmdstat_lock.acquire:calls=") == JedisDriver.MIN_WIDTH);
        Task<HeldLock> behind = Task.start(() -> locks.acquire("a", LONG));
        eventually(behind::isWaitingOrDone);
        now.addAndGet(HOUR.dividedBy(4).toNanos());
        replies.countDown();
        assertTrue(behind.result().remaining().toMinutes() > 55);
    }

    @Test
    void releasesInTheBackgroundHoldUpNoRenewal() throws Exception {
        Proxy proxy = own(new Proxy(server()));
        Driver driver = patientDriver(proxy.port());
        own(driver::close);
        proxy.holdRepliesFrom("LOCK.RELEASE");
        for (int number = 0; number < 100; number++) {
            var unused = driver.send(Request.of("LOCK.RELEASE", "busy" + number, "waiter"));
        }
        var renewal = driver.renew(Request.of("LOCK.EXTEND", "a", "holder", 1000), HOUR);
        assertEquals(0L, Task.start(renewal.reply()::get).result());
    }

    @EachDriver
    void aWaitThatFindsTheServersQueuesFullEndsWithTheTrueAnswer(String driver) throws Exception {
        Server server = server("--lockfence.max-waiters", "1");
        Lockfence locks = connect(driver, server);
        server.occupy("a");
        server.send("LOCK.ACQUIRE", "a", "earlier", 1000, "KEEP", 60_000);
        assertThrows(LockHeldException.class, () -> locks.acquire("a", LONG.maxWait(Duration.ofMillis(500))));
    }

    private Driver patientDriver(int port) {
        var noTimeout = DefaultJedisClientConfig.builder().timeoutMillis(0).build();
        var address = Set.of(new HostAndPort(Server.HOST, port));
        return JedisDriver.of(own(JedisClients.create("single", address, noTimeout, new ConnectionPoolConfig())));
    }
}
