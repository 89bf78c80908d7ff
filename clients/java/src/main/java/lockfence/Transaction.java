package lockfence;

import java.io.IOException;
import java.io.InputStream;
import java.io.UncheckedIOException;
import java.security.MessageDigest;
import java.security.NoSuchAlgorithmException;
import java.util.ArrayList;
import java.util.HexFormat;
import java.util.List;
import java.util.function.Function;

/** Collects the commands of {@link HeldLock#transaction}. Arguments are strings, byte arrays or numbers. */
public final class Transaction {
    private static final byte[] SCRIPT = readScript();
    private static final String SCRIPT_SHA = sha1(SCRIPT);
    private static final int FIRST_KEY = 2;

    private final List<byte[]> words = new ArrayList<>();
    private int commands;
    private boolean isSent;

    Transaction() {}

    /** Adds a {@code SET}, with its options. */
    public Transaction write(String key, Object value, Object... options) {
        return add(Request.encode("SET", key, value), options);
    }

    /** Adds any other data command. */
    public Transaction call(String command, Object... arguments) {
        return add(Request.encode(command), arguments);
    }

    private Transaction add(List<byte[]> first, Object[] rest) {
        if (isSent) {
            throw new IllegalStateException("this transaction has been sent: add commands inside of its function");
        }
        List<byte[]> others = Request.encode(rest);
        words.addAll(Request.encode(first.size() + others.size()));
        words.addAll(first);
        words.addAll(others);
        commands++;
        return this;
    }

    /** {@code write} sends a request at most once, and {@code call} may repeat it. */
    List<Object> run(List<Renewal> leases, Function<Request, Object> write, Function<Request, Object> call) {
        isSent = true;
        List<Object> replies = evaluate(leases, write);
        // A script cannot wait for replicas. A server that wants it to adds a receipt.
        if (replies.size() > commands) {
            Renewal first = leases.get(0);
            Request confirmation = Request.confirmation(first.name, first.token, replies.remove(commands));
            try {
                Receipts.requireOk(call.apply(confirmation));
            } catch (RuntimeException failure) {
                throw UnavailableException.unconfirmed("transaction", failure);
            }
        }
        return replies;
    }

    private List<Object> evaluate(List<Renewal> leases, Function<Request, Object> send) {
        try {
            return new ArrayList<>((List<?>) send.apply(request("EVALSHA", SCRIPT_SHA, leases)));
        } catch (LockfenceException failure) {
            if (!ServerErrors.hasCode(failure, "NOSCRIPT")) {
                throw failure;
            }
            return new ArrayList<>((List<?>) send.apply(request("EVAL", SCRIPT, leases)));
        }
    }

    private Request request(String command, Object script, List<Renewal> leases) {
        List<Object> arguments = new ArrayList<>(List.of(script, leases.size()));
        leases.forEach(lease -> arguments.add(lease.name));
        arguments.addAll(List.of("lock", ""));
        leases.forEach(lease -> arguments.add(lease.token));
        arguments.addAll(words);
        return new Request(command, Request.encode(arguments.toArray()), FIRST_KEY);
    }

    private static byte[] readScript() {
        try (InputStream script = Transaction.class.getResourceAsStream("transaction.lua")) {
            return script.readAllBytes();
        } catch (IOException broken) {
            throw new UncheckedIOException(broken);
        }
    }

    private static String sha1(byte[] bytes) {
        try {
            return HexFormat.of().formatHex(MessageDigest.getInstance("SHA-1").digest(bytes));
        } catch (NoSuchAlgorithmException impossible) {
            throw new IllegalStateException("every Java platform has SHA-1", impossible);
        }
    }
}
