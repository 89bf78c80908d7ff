package lockfence;

import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.function.Consumer;
import java.util.stream.Stream;

/**
 * Collects the commands for {@link HeldLock#transaction} or {@link Fence#transaction}. Use it only inside the function
 * that receives it. Arguments are strings, byte arrays or numbers, and calls can be chained.
 */
public final class Transaction {
    private final List<List<byte[]>> commands = new ArrayList<>();
    private boolean isSent;

    private Transaction() {}

    /** The words of each command that the function adds. */
    static List<List<byte[]>> collect(Consumer<Transaction> function) {
        Transaction transaction = new Transaction();
        function.accept(transaction);
        transaction.isSent = true;
        return transaction.commands;
    }

    /** Queues a {@code SET} with any of its options, such as {@code "NX"}. */
    public Transaction write(String key, Object value, Object... options) {
        return add(Request.encode("SET", key, value), options);
    }

    /** Queues a {@code SET} of a key that expires after this time, which must be at least 1 ms. */
    public Transaction write(String key, Object value, Duration expiry, Object... options) {
        return write(key, value, withExpiry(expiry, options));
    }

    /** Queues any data command, as in {@code call("INCRBY", key, 30)}. */
    public Transaction call(String command, Object... arguments) {
        return add(Request.encode(command), arguments);
    }

    /** The options of a {@code SET} whose key expires. */
    static Object[] withExpiry(Duration expiry, Object[] options) {
        LockOptions.check("expiry", expiry, Duration.ofMillis(1));
        return Stream.concat(Stream.of("PX", expiry.toMillis()), Stream.of(options))
                .toArray();
    }

    private Transaction add(List<byte[]> first, Object[] rest) {
        if (isSent) {
            throw new IllegalStateException("this transaction has been sent: add commands inside of its function");
        }
        List<byte[]> words = new ArrayList<>(first);
        words.addAll(Request.encode(rest));
        commands.add(words);
        return this;
    }
}
