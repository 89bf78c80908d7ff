package lockfence;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.util.Arrays;
import java.util.HashMap;
import java.util.List;
import java.util.Map;

/** What the server's strings and maps become. */
final class Replies {
    private static final char REPLACEMENT = 0xFFFD;

    private Replies() {}

    /** A String, or the bytes themselves if they are not UTF-8: a String would lose them. */
    static Object decode(byte[] bytes) {
        String text = new String(bytes, UTF_8);
        return text.indexOf(REPLACEMENT) < 0 || Arrays.equals(text.getBytes(UTF_8), bytes) ? text : bytes;
    }

    /** A driver gives a map as a list of names and values. Null has no fields. */
    static Map<Object, Object> toMap(Object reply) {
        Map<Object, Object> fields = new HashMap<>();
        if (reply instanceof List<?> words) {
            for (int at = 0; at < words.size(); at += 2) {
                fields.put(words.get(at), words.get(at + 1));
            }
        }
        return fields;
    }
}
