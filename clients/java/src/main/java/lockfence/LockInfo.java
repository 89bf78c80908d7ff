package lockfence;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.time.Duration;
import java.util.Map;
import java.util.Optional;

/**
 * Who holds a lock. Of several holders, this is the first.
 *
 * @param holder the holder's name
 * @param token the holder's token
 * @param ttl the time until its lease ends
 * @param mode {@code exclusive}, {@code shared} or {@code limit}
 * @param holders how many clients hold the lock
 * @param waiters how many clients are in the server's queue
 */
public record LockInfo(String holder, long token, Duration ttl, String mode, long holders, long waiters) {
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
                (Long) fields.get("waiters")));
    }
}
