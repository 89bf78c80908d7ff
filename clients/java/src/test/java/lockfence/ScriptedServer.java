package lockfence;

import static java.nio.charset.StandardCharsets.UTF_8;
import static lockfence.SimulatedClock.MS;

import java.time.Duration;
import java.util.HashMap;
import java.util.HashSet;
import java.util.IdentityHashMap;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import java.util.Optional;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.TimeoutException;
import lockfence.DecisionsTest.Case;
import lockfence.DecisionsTest.Rule;

/** The one server of a case in decisions.json, in place of a driver. */
final class ScriptedServer implements Driver {
    private static final long TIMEOUT_MS = 2000;
    private static final long DELAY_MS = 10;

    int releases;
    int placesTaken;

    private final Case script;
    private final SimulatedClock clock;
    private final IdentityHashMap<Rule, Integer> fitted = new IdentityHashMap<>();
    private final Set<String> leases = new HashSet<>();
    private final Map<String, Long> placesEnd = new HashMap<>();
    private boolean hasLost;

    private record Answer(Object reply, long blockedMs) {}

    ScriptedServer(Case script, SimulatedClock clock) {
        this.script = script;
        this.clock = clock;
    }

    @Override
    public Object call(Request request) {
        CompletableFuture<Object> reply = send(request);
        clock.await(reply, Duration.ofDays(1).toNanos());
        return Background.join(reply);
    }

    @Override
    public Object write(Request request) {
        throw new AssertionError("no case writes");
    }

    @Override
    public Object ask(Request request, Optional<Deadline> waitEnds, Runnable onTurn) {
        onTurn.run();
        return call(request);
    }

    @Override
    public Optional<CompletableFuture<Object>> block(Request request, long maxWaitMs) {
        return Optional.of(send(request.with("WAIT", maxWaitMs)));
    }

    @Override
    public void close() {}

    @Override
    public CompletableFuture<Object> send(Request request) {
        long now = clock.nanoTime() / MS;
        if (!hasLost && now >= first(script.loses(), Long.MAX_VALUE)) {
            hasLost = true;
            leases.clear();
        }
        String kind = request.command().split("\\.", -1)[1].toLowerCase(Locale.ROOT);
        releases += kind.equals("release") ? 1 : 0;
        List<String> words = request.arguments().stream()
                .map(word -> new String(word, UTF_8))
                .toList();
        Rule rule = ruleFor(kind, now);
        Answer answer = kind.equals("acquire")
                ? acquire(words, rule, now)
                : new Answer(rule.reply() != null ? rule.reply() : usual(kind, words.get(1)), 0);
        long delay = "silent".equals(answer.reply) ? TIMEOUT_MS : rule.delay() == null ? DELAY_MS : rule.delay();
        CompletableFuture<Object> reply = new CompletableFuture<>();
        var unused =
                clock.schedule((answer.blockedMs + delay) * MS, false, () -> deliver(request, answer.reply, reply));
        return reply;
    }

    private static void deliver(Request request, Object scripted, CompletableFuture<Object> reply) {
        if (scripted instanceof Number number) {
            reply.complete(number.longValue());
        } else if (scripted.equals("held")) {
            reply.complete(null);
        } else if (scripted.equals("silent")) {
            reply.completeExceptionally(UnavailableException.unanswered(new TimeoutException()));
        } else {
            reply.completeExceptionally(ServerErrors.toException((String) scripted, request));
        }
    }

    private Rule ruleFor(String kind, long now) {
        for (Rule rule : script.rules() == null ? List.<Rule>of() : script.rules()) {
            boolean fits =
                    rule.request().equals(kind) && now >= rule.from() && (rule.until() == null || now < rule.until());
            if (fits && (rule.first() == null || fitted.merge(rule, 1, Integer::sum) <= rule.first())) {
                return rule;
            }
        }
        return new Rule(kind, null, null, 0, null, null);
    }

    private Answer acquire(List<String> words, Rule rule, long now) {
        String owner = words.get(1);
        long wait = option(words, "WAIT");
        long frees = first(script.frees(), 0);
        Object reply = rule.reply() != null
                ? rule.reply()
                : now + wait >= frees ? script.grants().get(0) : "held";
        if (reply.equals("held")) {
            if (words.contains("KEEP")) {
                placesTaken += placesEnd.getOrDefault(owner, 0L) <= now ? 1 : 0;
                placesEnd.put(owner, now + option(words, "KEEP"));
            }
            return new Answer(reply, wait);
        }
        if (reply instanceof Number) {
            leases.add(owner);
        }
        return new Answer(reply, rule.reply() != null ? 0 : Math.max(0, frees - now));
    }

    private Object usual(String kind, String owner) {
        if (kind.equals("check")) {
            return leases.isEmpty() ? "FENCED the token is stale" : 1;
        }
        int hadLease = leases.contains(owner) ? 1 : 0;
        if (kind.equals("release")) {
            leases.remove(owner);
            placesEnd.remove(owner);
        }
        return hadLease;
    }

    private static long option(List<String> words, String name) {
        return words.contains(name) ? Long.parseLong(words.get(words.indexOf(name) + 1)) : 0;
    }

    private static long first(List<Long> times, long otherwise) {
        return times == null || times.get(0) == null ? otherwise : times.get(0);
    }
}
