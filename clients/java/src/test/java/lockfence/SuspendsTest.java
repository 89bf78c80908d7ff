package lockfence;

import static java.util.concurrent.TimeUnit.SECONDS;
import static org.junit.jupiter.api.Assertions.assertEquals;

import java.util.OptionalLong;
import org.junit.jupiter.api.Test;

/** The three clocks of a machine, in seconds. */
class SuspendsTest {
    private long awake = 50;
    private long wall = 1_000_000;
    private long uptime = 70;
    private int uptimeReadings;

    private final Suspends clock =
            new Suspends(() -> SECONDS.toNanos(awake), () -> SECONDS.toMillis(wall), this::readUptime);

    @Test
    void eachSuspendCountsAtTheFirstReading() {
        suspend(9);
        assertEquals(SECONDS.toNanos(59), clock.nanoTime());
        run(1);
        suspend(3);
        assertEquals(SECONDS.toNanos(63), clock.nanoTime());
    }

    @Test
    void aStepOfTheWallClockDoesNotCount() {
        for (long step : new long[] {3600, -7200}) {
            wall += step;
            assertEquals(SECONDS.toNanos(50), clock.nanoTime());
        }
        suspend(9);
        assertEquals(SECONDS.toNanos(59), clock.nanoTime());
    }

    @Test
    void theUptimeIsReadOnlyAfterAJump() {
        suspend(9);
        clock.nanoTime();
        int before = uptimeReadings;
        run(3600);
        assertEquals(SECONDS.toNanos(3659), clock.nanoTime());
        assertEquals(before, uptimeReadings);
    }

    @Test
    void withoutAnUptimeOnlyTheAwakeTimeCounts() {
        var other = new Suspends(() -> SECONDS.toNanos(awake), () -> SECONDS.toMillis(wall), OptionalLong::empty);
        wall += 3600;
        assertEquals(SECONDS.toNanos(50), other.nanoTime());
    }

    private OptionalLong readUptime() {
        uptimeReadings++;
        return OptionalLong.of(SECONDS.toNanos(uptime));
    }

    private void run(long seconds) {
        awake += seconds;
        suspend(seconds);
    }

    private void suspend(long seconds) {
        wall += seconds;
        uptime += seconds;
    }
}
