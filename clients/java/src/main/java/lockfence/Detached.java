package lockfence;

import static java.nio.charset.StandardCharsets.UTF_8;
import static java.util.stream.Collectors.joining;

import java.time.Duration;
import java.util.HexFormat;
import java.util.Locale;
import java.util.regex.Matcher;
import java.util.regex.Pattern;
import java.util.stream.Stream;

/**
 * A lock as a string, for another process. docs/internals/protocol.md has the format. No error shows the string or its
 * owner, because either is enough to release the lock.
 *
 * @param options the TTL, the mode, and what is left of the minimum time
 */
record Detached(String name, String owner, long token, long servers, LockOptions options) {
    private static final String VERSION = "lockfence1";
    private static final long MAX_TOKEN = (1L << 53) - 1;
    private static final long MAX_MS = Duration.ofDays(365).toMillis();
    private static final int CHECKSUM_DIGITS = 8;
    private static final String NUMBER = "[1-9][0-9]{0,15}";
    private static final Pattern FIELDS = Pattern.compile(String.join(
            "\\.",
            VERSION,
            "(?<name>[0-9a-f]*)",
            "(?<owner>[0-9a-f]+)",
            "(?<token>" + NUMBER + ")",
            "(?<ttl>" + NUMBER + ")",
            "(?<mode>exclusive|shared|limit(?<limit>[1-9][0-9]{0,6}))",
            "(?<servers>" + NUMBER + ")",
            "(?<hold>0|" + NUMBER + ")"));

    static Detached parse(String text) {
        String whole = text == null ? "" : text.strip();
        String body = whole.substring(0, Math.max(0, whole.lastIndexOf('.')));
        Matcher fields = FIELDS.matcher(body);
        if (!fields.matches() || !whole.equals(withChecksum(body))) {
            throw damaged();
        }
        return new Detached(
                fromHex(fields.group("name")),
                fromHex(fields.group("owner")),
                atMost(MAX_TOKEN, fields.group("token")),
                Long.parseLong(fields.group("servers")),
                optionsOf(fields));
    }

    String format() {
        String mode = options.isExclusive()
                ? "exclusive"
                : options.mode.stream().map(String::valueOf).collect(joining()).toLowerCase(Locale.ROOT);
        long holdMs = Math.min(options.holdAtLeast.toMillis(), MAX_MS);
        Stream<Object> fields =
                Stream.of(VERSION, toHex(name), toHex(owner), token, options.ttl.toMillis(), mode, servers, holdMs);
        return withChecksum(fields.map(String::valueOf).collect(joining(".")));
    }

    private static LockOptions optionsOf(Matcher fields) {
        LockOptions options = LockOptions.defaults()
                .ttl(Duration.ofMillis(atMost(MAX_MS, fields.group("ttl"))))
                .holdAtLeast(Duration.ofMillis(atMost(MAX_MS, fields.group("hold"))));
        return switch (fields.group("mode")) {
            case "exclusive" -> options;
            case "shared" -> options.shared();
            default -> options.limit(Integer.parseInt(fields.group("limit")));
        };
    }

    private static long atMost(long most, String digits) {
        long number = Long.parseLong(digits);
        if (number > most) {
            throw damaged();
        }
        return number;
    }

    private static String fromHex(String digits) {
        if (digits.length() % 2 != 0) {
            throw damaged();
        }
        if (Replies.decode(HexFormat.of().parseHex(digits)) instanceof String text) {
            return text;
        }
        throw new IllegalArgumentException("this library cannot resume a lock whose name or holder is not UTF-8");
    }

    private static String toHex(String text) {
        return HexFormat.of().formatHex(text.getBytes(UTF_8));
    }

    private static String withChecksum(String body) {
        return body + "." + Sha1.hexOf(body.getBytes(UTF_8)).substring(0, CHECKSUM_DIGITS);
    }

    private static IllegalArgumentException damaged() {
        return new IllegalArgumentException(
                "this is not a string from detach(): it is damaged, cut short, or of a newer format");
    }
}
