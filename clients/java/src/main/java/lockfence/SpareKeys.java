package lockfence;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.util.ArrayList;
import java.util.Arrays;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.function.Function;
import java.util.function.ToIntFunction;

/**
 * Confirms a receipt in a cluster, also if its slot has moved since. A key only routes a {@code CONFIRM}, and only the
 * receipt's primary accepts it. So a made-up key of that primary serves as well.
 */
final class SpareKeys {
    /** A driver's own map can be many moves old. Any node can answer, so the second word may route this like a key. */
    static final Request READ_SLOTS = Request.of("CLUSTER", "SLOTS");

    private static final int SLOTS = 1 << 14;
    /** More than one, because a spare key's slot may be moving too. */
    private static final int PER_PRIMARY = 3;

    private final Function<Request, Object> call;
    private final ToIntFunction<byte[]> slotOf;

    /** {@code call} waits for the reply. */
    SpareKeys(Function<Request, Object> call, ToIntFunction<byte[]> slotOf) {
        this.call = call;
        this.slotOf = slotOf;
    }

    Object confirm(Request confirmation) {
        try {
            return call.apply(confirmation);
        } catch (UnavailableException refusal) {
            if (!ServerErrors.leadsElsewhere(refusal)) {
                throw refusal;
            }
            try {
                return confirmBySpare(confirmation, refusal);
            } catch (LockfenceException failure) {
                // A NOPERM for a made-up key says nothing about the user's own keys.
                throw failure instanceof UnavailableException ? failure : refusal;
            }
        }
    }

    private Object confirmBySpare(Request confirmation, UnavailableException refusal) {
        for (byte[] spare : keysLike(new String(confirmation.key(), UTF_8))) {
            try {
                return call.apply(confirmation.withKey(spare));
            } catch (UnavailableException failure) {
                if (!ServerErrors.leadsElsewhere(failure)) {
                    throw failure;
                }
            }
        }
        throw refusal;
    }

    /** A few keys of each primary. They resemble the key, so that the user's permissions are likely to cover them. */
    private List<byte[]> keysLike(String key) {
        String[] primaries = readPrimaries();
        int end = endOfHashedPart(key);
        Map<String, Integer> found = new HashMap<>();
        List<byte[]> spares = new ArrayList<>();
        for (int number = 0; number < SLOTS; number++) {
            // Fourteen binary digits reach each slot once. The leading 1 keeps the zeros.
            String digits = Integer.toBinaryString(SLOTS + number);
            byte[] spare = (key.substring(0, end) + digits + key.substring(end)).getBytes(UTF_8);
            String primary = primaries[slotOf.applyAsInt(spare)];
            if (primary != null && found.merge(primary, 1, Integer::sum) <= PER_PRIMARY) {
                spares.add(spare);
            }
        }
        return spares;
    }

    /** For each slot, a text that stands for its primary, or null. */
    private String[] readPrimaries() {
        String[] primaries = new String[SLOTS];
        for (Object entry : (List<?>) call.apply(READ_SLOTS)) {
            List<?> range = (List<?>) entry;
            int first = ((Long) range.get(0)).intValue();
            int last = ((Long) range.get(1)).intValue();
            Arrays.fill(primaries, first, last + 1, range.get(2).toString());
        }
        return primaries;
    }

    /** Where the part in braces ends, or else the key. */
    private static int endOfHashedPart(String key) {
        int open = key.indexOf('{');
        int close = key.indexOf('}', open);
        return open >= 0 && close > open + 1 ? close : key.length();
    }
}
