package lockfence.kit;

import static org.junit.jupiter.api.Assertions.assertTrue;

import java.time.Duration;
import java.util.concurrent.Callable;

public final class Checks {
    /** For a result that must come. */
    public static final Duration PATIENCE = Duration.ofSeconds(60);

    private Checks() {}

    public static void eventually(Callable<Boolean> condition) throws Exception {
        eventually(PATIENCE, condition);
    }

    public static void eventually(Duration patience, Callable<Boolean> condition) throws Exception {
        long end = System.nanoTime() + patience.toNanos();
        while (!condition.call()) {
            assertTrue(System.nanoTime() - end < 0, "this did not happen in time");
            Thread.sleep(20);
        }
    }

    public static void assertContains(String expected, Throwable error) {
        assertTrue(error.getMessage().contains(expected), error.getMessage());
    }
}
