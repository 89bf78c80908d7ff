package lockfence;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.IOException;
import java.net.InetAddress;
import java.nio.file.Files;
import java.nio.file.Path;
import java.security.SecureRandom;
import java.util.Arrays;
import java.util.Collection;
import java.util.Comparator;
import java.util.HexFormat;
import java.util.List;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;

/** The names of locks, holders and owners. */
final class Names {
    /** An owner has at most 512 bytes: the holder's name, a slash and 32 digits. */
    static final int MAX_HOLDER_BYTES = 512 - 33;

    static final String DEFAULT_HOLDER =
            hostName() + ":" + ProcessHandle.current().pid();

    /** A file from Windows may begin with it. */
    private static final char BYTE_ORDER_MARK = 0xFEFF;

    private static final int MAX_WARNINGS = 1000;
    private static final Set<String> warned = ConcurrentHashMap.newKeySet();
    private static final SecureRandom random = new SecureRandom();

    private Names() {}

    static String newOwner(String holder) {
        byte[] bytes = new byte[16];
        random.nextBytes(bytes);
        return holder + "/" + HexFormat.of().formatHex(bytes);
    }

    /**
     * The owner of a lease that stays only for its minimum time, so that nobody takes the job for a hung one. A holder's
     * name that is too long for the mark loses its end.
     */
    static String finished(String owner) {
        int slash = owner.lastIndexOf('/');
        String holder = "finished:" + owner.substring(0, slash);
        while (holder.getBytes(UTF_8).length > MAX_HOLDER_BYTES) {
            holder = holder.substring(0, holder.offsetByCodePoints(holder.length(), -1));
        }
        return holder + owner.substring(slash);
    }

    static String checked(String name) {
        if (name == null || name.isEmpty()) {
            throw new IllegalArgumentException("a lock's name must not be null or empty");
        }
        // UTF-8 would turn half of a pair into a question mark, and so give two names the same lock.
        if (name.codePoints().anyMatch(c -> Character.getType(c) == Character.SURROGATE)) {
            throw new IllegalArgumentException("the lock's name " + quoted(name) + " has half of a surrogate pair");
        }
        if (looksMistyped(name) && warned.size() < MAX_WARNINGS && warned.add(name)) {
            Log.warnOnThisThread(
                    "the lock's name " + quoted(name)
                            + " has white space at an end, or a control character. It is another lock than the name without it");
        }
        return name;
    }

    /** The order in which all libraries take several locks. */
    static List<String> sorted(Collection<String> names) {
        if (names.isEmpty()) {
            throw new IllegalArgumentException("name at least one lock");
        }
        return names.stream()
                .map(Names::checked)
                .distinct()
                .sorted(Comparator.comparing(name -> name.getBytes(UTF_8), Arrays::compareUnsigned))
                .toList();
    }

    /** A name for a message, with control characters escaped. */
    static String quoted(String name) {
        return '"' + escaped(name) + '"';
    }

    static String escaped(String words) {
        StringBuilder text = new StringBuilder();
        words.codePoints().forEach(c -> {
            if (Character.isISOControl(c) || c == BYTE_ORDER_MARK) {
                text.append(String.format("\\u%04x", c));
            } else {
                text.appendCodePoint(c);
            }
        });
        return text.toString();
    }

    private static boolean looksMistyped(String name) {
        return name.charAt(0) == BYTE_ORDER_MARK
                || Character.isSpaceChar(name.charAt(0))
                || Character.isSpaceChar(name.charAt(name.length() - 1))
                || name.chars().anyMatch(Character::isISOControl);
    }

    private static String hostName() {
        // InetAddress asks DNS, which can be slow or fail.
        Path linux = Path.of("/proc/sys/kernel/hostname");
        try {
            return Files.isReadable(linux)
                    ? Files.readAllLines(linux).get(0)
                    : InetAddress.getLocalHost().getHostName();
        } catch (IOException unknown) {
            return "localhost";
        }
    }
}
