package lockfence;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.math.BigDecimal;
import java.util.ArrayList;
import java.util.List;

/**
 * A command and its arguments. A cluster routes it by the argument at {@code keyIndex}.
 *
 * @param isAtFence whether its key is a fence. Its server may lack the module, so it takes no part in {@link Deferral}
 */
record Request(String command, List<byte[]> arguments, int keyIndex, boolean isAtFence) {
    Request(String command, List<byte[]> arguments, int keyIndex) {
        this(command, arguments, keyIndex, false);
    }

    /** A command whose first argument is its key. */
    static Request of(String command, Object... arguments) {
        return new Request(command, encode(arguments), 0);
    }

    /** The key only routes it. */
    static Request confirmation(Object key, long token, Object receipt) {
        return of("FENCE.CHECK", key, token, "CONFIRM", receipt);
    }

    Request with(Object... more) {
        List<byte[]> all = new ArrayList<>(arguments);
        all.addAll(encode(more));
        return new Request(command, all, keyIndex, isAtFence);
    }

    Request withKey(byte[] key) {
        List<byte[]> all = new ArrayList<>(arguments);
        all.set(keyIndex, key);
        return new Request(command, all, keyIndex, isAtFence);
    }

    Request atFence() {
        return new Request(command, arguments, keyIndex, true);
    }

    boolean isCheck() {
        return command.equals("FENCE.CHECK");
    }

    boolean isProbe() {
        return isCheck() && wordIs(2, "PROBE");
    }

    boolean isConfirmation() {
        return isCheck() && wordIs(2, "CONFIRM");
    }

    /** Of a confirmation. */
    String receipt() {
        return word(3);
    }

    /** In contrast to the commands of the fence. */
    boolean isOfLock() {
        return command.startsWith("LOCK.");
    }

    /** Whether a server that waits for replicas holds the reply, unless the request has {@code DEFER}. */
    boolean isDeferrable() {
        return switch (command) {
            case "LOCK.ACQUIRE" -> !wordIs(arguments.size() - 2, "WAIT");
            case "LOCK.EXTEND", "FENCE.WRITE", "FENCE.CALL" -> true;
            case "FENCE.CHECK" -> arguments.size() == 2;
            default -> false;
        };
    }

    boolean isAcquire() {
        return command.equals("LOCK.ACQUIRE");
    }

    boolean isRelease() {
        return command.equals("LOCK.RELEASE");
    }

    byte[] key() {
        return arguments.get(keyIndex);
    }

    private boolean wordIs(int index, String expected) {
        return index < arguments.size() && word(index).equals(expected);
    }

    private String word(int index) {
        return new String(arguments.get(index), UTF_8);
    }

    static List<byte[]> encode(Object... words) {
        List<byte[]> encoded = new ArrayList<>(words.length);
        for (Object word : words) {
            encoded.add(toBytes(word));
        }
        return encoded;
    }

    private static byte[] toBytes(Object word) {
        if (word instanceof byte[] bytes) {
            return bytes;
        }
        if (word instanceof BigDecimal decimal) {
            return decimal.toPlainString().getBytes(UTF_8);
        }
        if (word instanceof CharSequence || word instanceof Number) {
            return word.toString().getBytes(UTF_8);
        }
        String found = word == null ? "null" : word.getClass().getName();
        throw new IllegalArgumentException("an argument must be a String, a byte[] or a number, not " + found);
    }
}
