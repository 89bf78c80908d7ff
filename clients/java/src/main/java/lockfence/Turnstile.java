package lockfence;

import java.util.concurrent.Semaphore;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;

/** Lets only a few requests for locks run at a time, so that a renewal never stands behind a crowd of them. */
final class Turnstile {
    private static final long PATIENCE_SECONDS = 10;

    interface Call {
        Object run() throws InterruptedException;
    }

    private final Semaphore permits;

    Turnstile(int width) {
        this.permits = new Semaphore(width, true);
    }

    Object pass(Call call) throws InterruptedException {
        if (!permits.tryAcquire(PATIENCE_SECONDS, TimeUnit.SECONDS)) {
            throw UnavailableException.unsent(new TimeoutException("earlier requests still wait for their replies"));
        }
        try {
            return call.run();
        } finally {
            permits.release();
        }
    }
}
