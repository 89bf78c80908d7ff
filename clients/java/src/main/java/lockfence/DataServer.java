package lockfence;

import java.time.Duration;
import java.util.List;
import java.util.Optional;

/** The server of a {@link Lockfence} as a place for fences. It may lack the module, or be a proxy that shards by key. */
final class DataServer {
    private final Session session;
    /** The server may get the module later. The script checks the module's fences too. */
    private volatile boolean lacksModule;

    private volatile boolean isProxy;

    DataServer(Session session) {
        this.session = session;
    }

    /** Makes the fence reject all earlier holders. Says whether the module's commands can check it. */
    boolean advance(Claim fence, Optional<Duration> expiry) {
        if (!lacksModule && advanceInModule(fence, expiry)) {
            return true;
        }
        Script.advance(fence, expiry.isPresent() ? expiry.get().toMillis() : "").run(this::call, this::call);
        return false;
    }

    /** Checks the fences and runs the commands in one step. */
    List<Object> run(Script script) {
        if (script.commands().isEmpty()) {
            return script.run(this::call, this::call);
        }
        return session.driver.isCluster() ? script.run(this::write, this::call) : runAtShard(script);
    }

    Object call(Request request) {
        return session.sendPastMigration(request.atFence(), session.driver::call);
    }

    Object write(Request request) {
        return session.sendPastMigration(request.atFence(), session.driver::write);
    }

    private boolean advanceInModule(Claim fence, Optional<Duration> expiry) {
        Request request = Request.of("FENCE.ADVANCE", fence.key(), fence.token());
        try {
            call(expiry.map(time -> request.with("PX", time.toMillis())).orElse(request));
            return true;
        } catch (LockfenceException refusal) {
            if (ServerErrors.isUnknownCommand(refusal)) {
                isProxy = !session.driver.isCluster() && refusesScriptWithoutKeys();
                lacksModule = true;
                return false;
            }
            // WRONGTYPE: the fence is from before the server got the module.
            if (isRefusal(refusal, "NOPERM") || isRefusal(refusal, "WRONGTYPE")) {
                return false;
            }
            throw refusal;
        }
    }

    /** A proxy cannot route such a script. */
    private boolean refusesScriptWithoutKeys() {
        try {
            call(Request.of("EVAL", "return 1", 0));
            return false;
        } catch (UnavailableException outage) {
            throw outage;
        } catch (LockfenceException refusal) {
            return !isRefusal(refusal, "NOPERM");
        }
    }

    /** A proxy sends a script to the shard of its first key, whichever keys the script then uses. Not every proxy shows itself. */
    private List<Object> runAtShard(Script script) {
        if (!isProxy) {
            try {
                return script.withDataKeys(secondWords(script.commands())).run(this::write, this::call);
            } catch (LockfenceException refusal) {
                // A second word need not be a key.
                if (!isRefusal(refusal, "NOPERM") && !isRefusal(refusal, "CROSSSLOT")) {
                    throw refusal;
                }
            }
        }
        for (Object key : Script.of("keys", script.claims(), script.commands()).evaluate(this::call)) {
            requireSameShard(key, script.claims());
        }
        return script.run(this::write, this::call);
    }

    private void requireSameShard(Object key, List<Claim> fences) {
        try {
            Script.of("find", fences, List.of()).withDataKeys(List.of(key)).evaluate(this::call);
        } catch (LockfenceException refusal) {
            // A user cannot declare a key that it may only read.
            if (!isRefusal(refusal, "NOPERM")) {
                throw refusal;
            }
        }
    }

    private static List<byte[]> secondWords(List<List<byte[]>> commands) {
        return commands.stream()
                .filter(words -> words.size() > 1)
                .map(words -> words.get(1))
                .toList();
    }

    /** Whether the error has this code, and nothing has run. */
    private static boolean isRefusal(LockfenceException error, String code) {
        return !(error instanceof PartlyAppliedException) && ServerErrors.hasCode(error, code);
    }
}
