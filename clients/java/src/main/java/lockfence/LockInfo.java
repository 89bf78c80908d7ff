package lockfence;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.time.Duration;
import java.util.Map;
import java.util.Optional;
import java.util.OptionalLong;

/**
 * A snapshot of a held lock. If the lock has several holders, this describes the first.
 *
 * @param holder the holder's name, which is {@code host:pid} by default
 * @param token the holder's fencing token. Never use it for your own writes
 * @param ttl the time until the earliest lease expires, unless it is renewed
 * @param mode {@code exclusive}, {@code shared}, or {@code limit} for a semaphore
 * @param holders the current number of holders
 * @param waiters the number of waiters in the server's queue. Client processes may queue more locally
 * @param limit the maximum number of holders, or empty for a shared lock
 * @param heldFor the time since the holder acquired the lock
 */
public record LockInfo(
        String holder,
        long token,
        Duration ttl,
        String mode,
        long holders,
        long waiters,
        OptionalLong limit,
        Duration heldFor) {
    static Optional<LockInfo> parse(Object reply) {
        Map<Object, Object> fields = Replies.toMap(reply);
        Object found = fields.get("owner") instanceof byte[] bytes ? new String(bytes, UTF_8) : fields.get("owner");
        if (!(found instanceof String owner)) {
            return Optional.empty();
        }
        int slash = owner.lastIndexOf('/');
        return Optional.of(new LockInfo(
                slash < 0 ? owner : owner.substring(0, slash),
                (Long) fields.get("token"),
                Duration.ofMillis((Long) fields.get("ttl-ms")),
                (String) fields.get("mode"),
                (Long) fields.get("holders"),
                (Long) fields.get("waiters"),
                fields.get("limit") instanceof Long limit ? OptionalLong.of(limit) : OptionalLong.empty(),
                Duration.ofMillis((Long) fields.get("held-ms"))));
    }
}
