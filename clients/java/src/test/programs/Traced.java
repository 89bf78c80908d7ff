import io.micrometer.core.instrument.simple.SimpleMeterRegistry;
import io.opentelemetry.api.trace.Span;
import io.opentelemetry.api.trace.StatusCode;
import io.opentelemetry.api.trace.Tracer;
import io.opentelemetry.sdk.testing.exporter.InMemorySpanExporter;
import io.opentelemetry.sdk.trace.SdkTracerProvider;
import io.opentelemetry.sdk.trace.data.SpanData;
import io.opentelemetry.sdk.trace.export.SimpleSpanProcessor;
import java.util.List;
import java.util.concurrent.TimeUnit;
import lockfence.HeldLock;
import lockfence.JedisLockfence;
import lockfence.Lockfence;
import lockfence.LockfenceException;
import redis.clients.jedis.RedisClient;

/** Runs the README's observer while a request waits behind another waiter, and prints the timers. Argument: a port. */
public class Traced {
    private static final String NAME = "lock:{acct:42}";
    private static final long WAIT_MS = 100;

    public static void main(String[] arguments) throws Exception {
        var spans = InMemorySpanExporter.create();
        var meters = new SimpleMeterRegistry();
        Tracer tracer = SdkTracerProvider.builder()
                .addSpanProcessor(SimpleSpanProcessor.create(spans))
                .build()
                .get("test");
        Span request = tracer.spanBuilder("request").startSpan();
        try (var redis = RedisClient.create("127.0.0.1", Integer.parseInt(arguments[0]));
                Lockfence locks = JedisLockfence.createObserved(redis, new LockTelemetry(meters, tracer))) {
            HeldLock holder = locks.acquire(NAME);
            List<Thread> waiters = List.of(startWaiter(locks, Span.getInvalid()), startWaiter(locks, request));
            Thread.sleep(WAIT_MS);
            holder.close();
            for (Thread waiter : waiters) {
                waiter.join();
            }
            redis.set("text", "not a lock");
            try {
                locks.acquire("text");
            } catch (LockfenceException expected) {
                // Its span is the only one with an error.
            }
        }
        for (SpanData span : spans.getFinishedSpanItems()) {
            if (span.getParentSpanId().equals(request.getSpanContext().getSpanId())) {
                long millis = TimeUnit.NANOSECONDS.toMillis(span.getEndEpochNanos() - span.getStartEpochNanos());
                System.out.println("under the request: " + span.getName() + ", whole: " + (millis >= WAIT_MS));
            }
            if (span.getStatus().getStatusCode() == StatusCode.ERROR) {
                System.out.println("error: " + span.getName());
            }
        }
        meters.get("lock.duration").timers().stream()
                .map(timer -> timer.getId().getTags() + " " + timer.count())
                .sorted()
                .forEach(System.out::println);
    }

    private static Thread startWaiter(Lockfence locks, Span span) throws InterruptedException {
        Thread waiter = new Thread(() -> {
            try (var scope = span.makeCurrent()) {
                locks.acquire(NAME).close();
            } catch (InterruptedException impossible) {
                throw new AssertionError(impossible);
            }
        });
        waiter.start();
        while (waiter.isAlive() && waiter.getState() != Thread.State.TIMED_WAITING) {
            Thread.sleep(5);
        }
        return waiter;
    }
}
