package lockfence;

import java.time.Duration;
import java.util.List;
import java.util.Optional;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.locks.ReadWriteLock;
import java.util.concurrent.locks.ReentrantReadWriteLock;
import java.util.function.BooleanSupplier;

/** Keeps the program's requests clear of the stop of Spring's factory. Those of the background are repeated anyway. */
final class SpringDriver implements Driver {
    private static final Duration REPLY_PATIENCE = Duration.ofSeconds(2);

    private final Driver driver;
    private final SpringRestart restart;
    private final Runnable disconnect;
    /** Each open request has the read lock. */
    private final ReadWriteLock requests = new ReentrantReadWriteLock();

    private interface Exchange<T, E extends Exception> {
        T run() throws E;
    }

    /** {@code disconnect} closes the driver's own connections, which would outlive the stop, or make it hang. */
    SpringDriver(Driver driver, SpringRestart restart, Runnable disconnect) {
        this.driver = driver;
        this.restart = restart;
        this.disconnect = disconnect;
    }

    /** Lets the open requests end. New ones wait until the factory has stopped and started again. */
    void prepareForStop() {
        boolean isIdle = tryToLockOutRequests();
        try {
            restart.expectStop(disconnect);
        } finally {
            if (isIdle) {
                requests.writeLock().unlock();
            }
        }
    }

    @Override
    public Object call(Request request) {
        return betweenStops(() -> driver.call(request));
    }

    @Override
    public Object write(Request request) {
        return betweenStops(() -> driver.write(request));
    }

    @Override
    public Object ask(Request request, Optional<Deadline> waitEnds, Runnable onTurn) throws InterruptedException {
        return betweenStops(() -> driver.ask(request, waitEnds, onTurn));
    }

    @Override
    public CompletableFuture<Object> send(Request request) {
        return driver.send(request);
    }

    @Override
    public void dispatch(Runnable task) {
        driver.dispatch(task);
    }

    @Override
    public boolean canPipeline() {
        return driver.canPipeline();
    }

    @Override
    public boolean canMultiplex() {
        return driver.canMultiplex();
    }

    @Override
    public List<CompletableFuture<Object>> pipeline(List<Request> batch) {
        return betweenStops(() -> driver.pipeline(batch));
    }

    @Override
    public OpenRenewal renew(Request request, Duration patience) {
        return driver.renew(request, patience);
    }

    @Override
    public BooleanSupplier watchCall(Request request, Duration patience, CompletableFuture<?> end) {
        return driver.watchCall(request, patience, end);
    }

    @Override
    public Optional<CompletableFuture<Object>> block(Request request, long maxWaitMs) {
        return driver.block(request, maxWaitMs);
    }

    @Override
    public boolean isOnEventLoop() {
        return driver.isOnEventLoop();
    }

    @Override
    public boolean isCluster() {
        return driver.isCluster();
    }

    @Override
    public void onHeartbeat() {
        driver.onHeartbeat();
    }

    @Override
    public void close() {
        restart.stopWaiting();
        driver.close();
    }

    private <T, E extends Exception> T betweenStops(Exchange<T, E> exchange) throws E {
        requests.readLock().lock();
        try {
            restart.await();
            return exchange.run();
        } finally {
            requests.readLock().unlock();
        }
    }

    private boolean tryToLockOutRequests() {
        try {
            return requests.writeLock().tryLock(REPLY_PATIENCE.toNanos(), TimeUnit.NANOSECONDS);
        } catch (InterruptedException hurry) {
            Thread.currentThread().interrupt();
            return false;
        }
    }
}
