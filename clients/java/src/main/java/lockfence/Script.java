package lockfence;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.IOException;
import java.io.InputStream;
import java.io.UncheckedIOException;
import java.util.ArrayList;
import java.util.List;
import java.util.function.Function;
import java.util.regex.Pattern;

/** One call of transaction.lua. docs/internals/protocol.md explains its modes, and the option of each. */
record Script(String mode, Object option, List<?> dataKeys, List<Claim> claims, List<List<byte[]>> commands) {
    private static final byte[] SOURCE = readSource();
    private static final String DIGEST = Sha1.hexOf(SOURCE);
    private static final int FIRST_KEY = 2;
    private static final String CALL = ":call";
    private static final Pattern COUNTER = Pattern.compile("(IN|DE)CR(BY)?|HINCRBY", Pattern.CASE_INSENSITIVE);
    private static final int LARGE_COUNTER_DIGITS = 16;

    static Script of(String mode, List<Claim> claims, List<List<byte[]>> commands) {
        return new Script(mode, "", List.of(), claims, commands);
    }

    /** One command, which gets the reply that {@code FENCE.CALL} would give it. */
    static Script call(String mode, List<Claim> claims, String command, Object[] arguments) {
        return of(mode + CALL, claims, Transaction.collect(tx -> tx.call(command, arguments)));
    }

    static Script advance(Claim fence, Object expiry) {
        return new Script("advance", expiry, List.of(), List.of(fence), List.of());
    }

    Script withDataKeys(List<?> keys) {
        return new Script(mode, keys.size(), keys, claims, commands);
    }

    /** The commands' replies, once the replicas have them. {@code send} sends the script, and {@code call} may repeat a request. */
    List<Object> run(Function<Request, Object> send, Function<Request, Object> call) {
        List<Object> replies = evaluate(send);
        // A script cannot wait for replicas. A server that wants it to adds a receipt.
        if (replies.size() > commands.size()) {
            Claim first = claims.get(0);
            Request confirmation = Request.confirmation(first.key(), first.token(), replies.remove(commands.size()));
            try {
                Receipts.requireOk(call.apply(confirmation));
            } catch (RuntimeException failure) {
                throw UnavailableException.unconfirmed("transaction", failure);
            }
        }
        for (int at = 0; at < replies.size(); at++) {
            Object reply = mode.endsWith(CALL) ? ownForm((List<?>) replies.get(at)) : replies.get(at);
            replies.set(at, exact(commands.get(at), reply));
        }
        return replies;
    }

    /** The reply for RESP2 may be followed by that for RESP3, and by a sample that shows the connection's protocol. */
    private static Object ownForm(List<?> forms) {
        return forms.get(forms.size() > 1 && forms.get(2) instanceof Double ? 1 : 0);
    }

    /** From 2^53 on, the script returns a counter's digits. */
    private static Object exact(List<byte[]> command, Object reply) {
        if (reply instanceof String digits
                && digits.length() >= LARGE_COUNTER_DIGITS
                && COUNTER.matcher(new String(command.get(0), UTF_8)).matches()) {
            return Long.valueOf(digits);
        }
        return reply;
    }

    /** The script's own reply. */
    List<Object> evaluate(Function<Request, Object> send) {
        try {
            return new ArrayList<>((List<?>) send.apply(request("EVALSHA", DIGEST)));
        } catch (LockfenceException failure) {
            if (!ServerErrors.hasCode(failure, "NOSCRIPT")) {
                throw failure;
            }
            return new ArrayList<>((List<?>) send.apply(request("EVAL", SOURCE)));
        }
    }

    private Request request(String command, Object script) {
        List<Object> arguments = new ArrayList<>(List.of(script, dataKeys.size() + claims.size()));
        arguments.addAll(dataKeys);
        claims.forEach(claim -> arguments.add(claim.key()));
        arguments.addAll(List.of(mode, option));
        claims.forEach(claim -> arguments.add(claim.token()));
        for (List<byte[]> words : commands) {
            arguments.add(words.size());
            arguments.addAll(words);
        }
        return new Request(command, Request.encode(arguments.toArray()), FIRST_KEY + dataKeys.size());
    }

    private static byte[] readSource() {
        try (InputStream script = Script.class.getResourceAsStream("transaction.lua")) {
            return script.readAllBytes();
        } catch (IOException broken) {
            throw new UncheckedIOException(broken);
        }
    }
}
