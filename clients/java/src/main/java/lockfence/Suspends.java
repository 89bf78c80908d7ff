package lockfence;

import static java.nio.charset.StandardCharsets.US_ASCII;
import static java.util.concurrent.TimeUnit.MILLISECONDS;

import java.io.FileInputStream;
import java.io.IOException;
import java.io.InputStream;
import java.math.BigDecimal;
import java.util.OptionalLong;
import java.util.function.LongSupplier;
import java.util.function.Supplier;

/**
 * {@code System.nanoTime} stops while the machine is suspended, but a lease does not. Linux's uptime includes that time,
 * and is slow to read. The wall clock can be set, so it only says when to read the uptime.
 */
final class Suspends {
    /** Smaller differences are noise: the uptime has steps of 10 ms. */
    private static final long SHORTEST = MILLISECONDS.toNanos(100);

    private final LongSupplier awakeNanos;
    private final LongSupplier wallMillis;
    private final Supplier<OptionalLong> uptimeNanos;
    /** How far the uptime was ahead of the awake time at the start, at most. */
    private final OptionalLong firstUptimeLead;

    private volatile long wallLead;
    private volatile long suspended;

    static Suspends ofThisMachine() {
        return new Suspends(System::nanoTime, System::currentTimeMillis, Suspends::readUptime);
    }

    Suspends(LongSupplier awakeNanos, LongSupplier wallMillis, Supplier<OptionalLong> uptimeNanos) {
        this.awakeNanos = awakeNanos;
        this.wallMillis = wallMillis;
        this.uptimeNanos = uptimeNanos;
        var unused = uptimeNanos.get(); // the first reading loads classes, which would inflate the lead
        long awake = awakeNanos.getAsLong();
        this.wallLead = wallLeadAt(awake);
        OptionalLong uptime = uptimeNanos.get();
        this.firstUptimeLead = uptime.isPresent() ? OptionalLong.of(uptime.getAsLong() - awake) : uptime;
    }

    long nanoTime() {
        long awake = awakeNanos.getAsLong();
        if (Math.abs(wallLeadAt(awake) - wallLead) > SHORTEST) {
            measure();
        }
        return awake + suspended;
    }

    /** The awake time is read after the uptime, so a thread that stalls in between invents no suspend. */
    private synchronized void measure() {
        long latestWallLead = wallLeadAt(awakeNanos.getAsLong());
        OptionalLong uptime = uptimeNanos.get();
        if (uptime.isPresent() && firstUptimeLead.isPresent()) {
            long total = uptime.getAsLong() - awakeNanos.getAsLong() - firstUptimeLead.getAsLong();
            if (total - suspended > SHORTEST) {
                suspended = total;
            }
        }
        wallLead = latestWallLead; // last, so that no other thread skips the measurement before it has ended
    }

    private long wallLeadAt(long awake) {
        return MILLISECONDS.toNanos(wallMillis.getAsLong()) - awake;
    }

    /** Through a stream, because an interrupt would close a channel. */
    private static OptionalLong readUptime() {
        try (InputStream file = new FileInputStream("/proc/uptime")) {
            String seconds = new String(file.readAllBytes(), US_ASCII).split(" ", 2)[0];
            return OptionalLong.of(new BigDecimal(seconds).movePointRight(9).longValue());
        } catch (IOException | NumberFormatException notLinux) {
            return OptionalLong.empty();
        }
    }
}
