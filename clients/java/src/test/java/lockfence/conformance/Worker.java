package lockfence.conformance;

import static java.nio.charset.StandardCharsets.UTF_8;

import com.google.gson.Gson;
import com.google.gson.GsonBuilder;
import com.google.gson.JsonArray;
import com.google.gson.JsonElement;
import com.google.gson.JsonObject;
import com.google.gson.JsonParser;
import java.io.BufferedReader;
import java.io.FileOutputStream;
import java.io.IOException;
import java.io.InputStreamReader;
import java.io.PrintStream;
import java.io.UncheckedIOException;
import java.lang.reflect.InvocationTargetException;
import java.net.URI;
import java.sql.Connection;
import java.sql.DriverManager;
import java.sql.PreparedStatement;
import java.sql.SQLException;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Collections;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.function.BiFunction;
import java.util.function.Consumer;
import lockfence.Fence;
import lockfence.HeldLock;
import lockfence.LockEvent;
import lockfence.LockHeldException;
import lockfence.LockInfo;
import lockfence.LockOptions;
import lockfence.Lockfence;
import lockfence.SqlFence;
import lockfence.Transaction;
import lockfence.UnavailableException;
import redis.clients.jedis.UnifiedJedis;

/** Uses the library as a test in clients/conformance tells it. Arguments: lettuce|jedis topology server… */
public final class Worker {
    private static final Gson JSON = new GsonBuilder().serializeNulls().create();

    /** The client of the latest fence, by its topology and servers. */
    private static final Map<String, Clients> DATA = new HashMap<>();

    private static final Events EVENTS = new Events();
    private static final Map<Integer, HeldLock> KEPT = new ConcurrentHashMap<>();

    private final String driver;
    private final Lockfence locks;
    /** The user's client if it is Jedis on one server, or null. */
    private final UnifiedJedis jedis;

    private final Operations operations = new Operations();
    private final LockOptions defaults;
    private HeldLock lock;
    /** Null while writes go through the lock. */
    private Fence fence;

    private Connection sql;

    private Worker(String driver, Lockfence locks, UnifiedJedis jedis, LockOptions defaults) {
        this.driver = driver;
        this.locks = locks;
        this.jedis = jedis;
        this.defaults = defaults;
    }

    public static void main(String[] arguments) throws IOException {
        String driver = arguments[0];
        List<String> servers = List.of(arguments).subList(2, arguments.length);
        LockOptions options = LockOptions.defaults();
        UnifiedJedis jedis = driver.equals("jedis") && arguments[1].equals("single")
                ? Clients.singleJedis(servers.get(0), System.getenv("CLIENT_CACHE") != null)
                : null;
        Consumer<LockEvent> observer = System.getenv("OBSERVE") == null ? null : EVENTS;
        Worker worker = new Worker(
                driver,
                jedis == null
                        ? Clients.connect(driver, arguments[1], servers, observer)
                                .locks()
                        : Clients.locksOn(jedis, observer),
                jedis,
                System.getenv("DEFAULT_HOLDER") == null ? options.holder(driver) : options);

        BufferedReader requests = new BufferedReader(new InputStreamReader(System.in, UTF_8));
        PrintStream replies = new PrintStream(System.out, true, UTF_8);
        for (String line = requests.readLine(); line != null; line = requests.readLine()) {
            JsonArray request = JsonParser.parseString(line).getAsJsonArray();
            replies.println(JSON.toJson(
                    worker.serve(request.get(0).getAsString(), request.get(1).getAsJsonObject())));
        }
        System.exit(0);
    }

    private Map<String, Object> serve(String request, JsonObject arguments) {
        try {
            return Collections.singletonMap("result", run(request, arguments));
        } catch (RuntimeException | InterruptedException | SQLException error) {
            return Map.of("error", (closeSql() ? "SessionEnded" : nameOf(error)) + ": " + error.getMessage());
        }
    }

    private static String nameOf(Exception error) {
        if (error instanceof InterruptedException) {
            return "Cancelled";
        }
        return error instanceof UnavailableException
                ? "NoQuorum"
                : error.getClass().getSimpleName().replaceFirst("Exception$", "");
    }

    private Object run(String request, JsonObject arguments) throws InterruptedException, SQLException {
        switch (request) {
            case "acquire" -> {
                hold(locks.acquire(text(arguments, "name"), optionsOf(arguments)));
                return lock.token();
            }
            case "acquire_all" -> hold(locks.acquireAll(texts(arguments.get("names")), optionsOf(arguments)));
            case "resume" -> {
                hold(locks.resume(text(arguments, "text")));
                return lock.token();
            }
            case "detach" -> {
                return millis(arguments, "ttl").map(this::detachFor).orElseGet(lock::detach);
            }
            case "fence" -> fence = fenceOf(lock, arguments);
            case "release" -> lock.close();
            case "retake" -> {
                return retake(text(arguments, "name"), arguments.get("times").getAsInt());
            }
            case "rush" -> {
                return rush(arguments);
            }
            case "burst" -> {
                return burst(texts(arguments.get("names")), arguments);
            }
            case "get" -> {
                return jedis.get(text(arguments, "key"));
            }
            case "pop" -> {
                return jedis.blpop(0, text(arguments, "key"));
            }
            case "start" -> start(arguments.getAsJsonArray("operations"));
            case "cancel" -> operations.cancel(arguments.get("number").getAsInt());
            case "ended" -> {
                return operations.takeEnded();
            }
            case "events" -> {
                return EVENTS.take();
            }
            case "turn" -> {
                try (HeldLock held = locks.acquire(text(arguments, "name"), optionsOf(arguments))) {
                    return call(held::call, texts(arguments.get("words")));
                }
            }
            case "keep" -> {
                HeldLock held = locks.acquire(text(arguments, "name"), optionsOf(arguments));
                KEPT.put(arguments.get("number").getAsInt(), held);
                return held.token();
            }
            case "release_kept" ->
                KEPT.remove(arguments.get("number").getAsInt()).close();
            case "visit" -> visit(arguments);
            case "call" -> {
                return call(fence == null ? lock::call : fence::call, texts(arguments.get("words")));
            }
            case "lost" -> {
                return !lock.isHeld();
            }
            case "write" -> write(text(arguments, "key"), text(arguments, "value"), millis(arguments, "expiry"));
            case "transaction" -> {
                return transaction(arguments.getAsJsonArray("commands"));
            }
            case "holder" -> {
                return locks.info(text(arguments, "name")).map(LockInfo::holder).orElse(null);
            }
            case "create_table" -> {
                try (Connection connection = connectSql(text(arguments, "url"))) {
                    SqlFence.createTable(connection);
                }
            }
            case "begin" ->
                begin(text(arguments, "url"), arguments.get("fenced").getAsBoolean());
            case "commit" -> commit(arguments.getAsJsonArray("balances"));
            default -> throw new UnsupportedOperationException(request);
        }
        return null;
    }

    /** The operations run on a copy of this worker, so that they keep the present lock. */
    private void start(JsonArray all) {
        Worker copy = new Worker(driver, locks, jedis, defaults);
        copy.lock = lock;
        copy.fence = fence;
        for (JsonElement each : all) {
            JsonArray operation = each.getAsJsonArray();
            int number = operation.get(0).getAsInt();
            String request = operation.get(1).getAsString();
            JsonObject arguments = operation.get(2).getAsJsonObject();
            operations.start(number, () -> copy.serve(request, arguments));
        }
    }

    private void visit(JsonObject arguments) throws InterruptedException {
        try (HeldLock held = arguments.has("names")
                ? locks.acquireAll(texts(arguments.get("names")), optionsOf(arguments))
                : locks.acquire(text(arguments, "name"), optionsOf(arguments))) {
            note("enter", arguments);
            try {
                Thread.sleep(arguments.get("hold").getAsLong());
            } finally {
                note("leave", arguments);
            }
        }
    }

    /** Uses a stream, because an interrupt would close a channel. */
    private static void note(String step, JsonObject arguments) {
        try (FileOutputStream journal = new FileOutputStream(text(arguments, "journal"), true)) {
            journal.write((step + " " + text(arguments, "label") + "\n").getBytes(UTF_8));
        } catch (IOException error) {
            throw new UncheckedIOException(error);
        }
    }

    /** By reflection, because this worker is also built with release 2.0.0, which lacks the method. */
    private String detachFor(Duration ttl) {
        try {
            return (String) HeldLock.class.getMethod("detach", Duration.class).invoke(lock, ttl);
        } catch (InvocationTargetException thrown) {
            throw thrown.getCause() instanceof RuntimeException failure ? failure : new IllegalStateException(thrown);
        } catch (ReflectiveOperationException missing) {
            throw new UnsupportedOperationException("detach with a ttl", missing);
        }
    }

    private void hold(HeldLock taken) {
        lock = taken;
        fence = null;
    }

    private Fence fenceOf(HeldLock held, JsonObject arguments) {
        String topology =
                given(arguments, "topology").map(JsonElement::getAsString).orElse("single");
        Lockfence data = given(arguments, "servers")
                .map(Worker::texts)
                .or(() -> given(arguments, "port").map(port -> List.of(port.getAsString())))
                .map(servers -> connectData(driver, topology, servers))
                .orElse(locks);
        return millis(arguments, "expiry")
                .map(expiry -> held.fence(data, expiry))
                .orElseGet(() -> held.fence(data));
    }

    /** Closes the previous client, which would go on dialling the server of a test that has ended. */
    private static synchronized Lockfence connectData(String driver, String topology, List<String> servers) {
        String key = topology + servers;
        if (!DATA.containsKey(key)) {
            DATA.values().forEach(Clients::close);
            DATA.clear();
            DATA.put(key, Clients.connect(driver, topology, servers));
        }
        return DATA.get(key).locks();
    }

    private void write(String key, String value, Optional<Duration> expiry) {
        if (fence == null) {
            expiry.ifPresentOrElse(time -> lock.write(key, value, time), () -> lock.write(key, value));
        } else {
            expiry.ifPresentOrElse(time -> fence.write(key, value, time), () -> fence.write(key, value));
        }
    }

    private static Object call(BiFunction<String, Object[], Object> caller, List<String> words) {
        return caller.apply(words.get(0), words.subList(1, words.size()).toArray());
    }

    private LockOptions optionsOf(JsonObject arguments) {
        LockOptions options = defaults;
        options = millis(arguments, "ttl").map(options::ttl).orElse(options);
        options = millis(arguments, "wait").map(options::maxWait).orElse(options);
        options = millis(arguments, "hold_at_least").map(options::holdAtLeast).orElse(options);
        options = millis(arguments, "max_hold").map(options::maxHold).orElse(options);
        if (given(arguments, "shared").filter(JsonElement::getAsBoolean).isPresent()) {
            options = options.shared();
        }
        return given(arguments, "limit")
                .map(JsonElement::getAsInt)
                .map(options::limit)
                .orElse(options);
    }

    private int retake(String name, int times) {
        int refused = 0;
        for (int turn = 0; turn < times; turn++) {
            Optional<HeldLock> taken = locks.tryAcquire(name, defaults);
            taken.ifPresent(HeldLock::close);
            refused += taken.isEmpty() ? 1 : 0;
        }
        return refused;
    }

    private int rush(JsonObject arguments) throws InterruptedException {
        AtomicInteger grants = new AtomicInteger();
        List<Thread> threads = new ArrayList<>();
        for (int number = 0; number < arguments.get("times").getAsInt(); number++) {
            Thread thread = new Thread(() -> {
                try (HeldLock held = locks.acquire(text(arguments, "name"), optionsOf(arguments))) {
                    grants.incrementAndGet();
                    Thread.sleep(arguments.get("hold").getAsLong());
                } catch (LockHeldException | InterruptedException gaveUp) {
                    // Only grants count.
                }
            });
            thread.start();
            threads.add(thread);
            millis(arguments, "cancel").ifPresent(patience -> interruptAfter(patience, thread));
            Thread.sleep(arguments.get("every").getAsLong());
        }
        for (Thread thread : threads) {
            thread.join();
        }
        return grants.get();
    }

    private static void interruptAfter(Duration time, Thread thread) {
        CompletableFuture.delayedExecutor(time.toMillis(), TimeUnit.MILLISECONDS, Runnable::run)
                .execute(thread::interrupt);
    }

    private List<Map<String, Object>> burst(List<String> names, JsonObject arguments) {
        List<CompletableFuture<Map<String, Object>>> requests = names.stream()
                .map(name -> CompletableFuture.supplyAsync(() -> countOnce(name, arguments), Worker::startThread))
                .toList();
        return requests.stream().map(CompletableFuture::join).toList();
    }

    private static void startThread(Runnable task) {
        new Thread(task).start();
    }

    private Map<String, Object> countOnce(String name, JsonObject arguments) {
        Map<String, Object> outcome = new HashMap<>();
        try (HeldLock held = locks.acquire(name, optionsOf(arguments))) {
            outcome.put("token", held.token());
            boolean isElsewhere = given(arguments, "port").isPresent();
            List<String> words = List.of("INCR", name + ":count");
            outcome.put("count", call(isElsewhere ? fenceOf(held, arguments)::call : held::call, words));
        } catch (RuntimeException | InterruptedException error) {
            outcome.put("error", nameOf(error) + ": " + error.getMessage());
        }
        return outcome;
    }

    private List<Object> transaction(JsonArray commands) {
        Consumer<Transaction> add = tx -> {
            for (JsonElement command : commands) {
                List<String> words = texts(command);
                tx.call(words.get(0), words.subList(1, words.size()).toArray());
            }
        };
        return fence == null ? lock.transaction(add) : fence.transaction(add);
    }

    private void begin(String url, boolean fenced) throws SQLException {
        if (sql == null) {
            sql = connectSql(url);
            sql.setAutoCommit(false);
        }
        if (fenced) {
            lock.fenceSql(sql);
        }
    }

    private void commit(JsonArray balances) throws SQLException {
        try (PreparedStatement update = sql.prepareStatement("UPDATE accounts SET balance = ? WHERE name = ?")) {
            for (JsonElement account : balances) {
                update.setLong(1, account.getAsJsonArray().get(1).getAsLong());
                update.setString(2, account.getAsJsonArray().get(0).getAsString());
                update.executeUpdate();
            }
        }
        sql.commit();
    }

    /** Says whether the database had ended the session. */
    private boolean closeSql() {
        try (Connection connection = sql) {
            sql = null;
            return connection != null && connection.isClosed();
        } catch (SQLException broken) {
            return true;
        }
    }

    private static Connection connectSql(String url) throws SQLException {
        URI uri = URI.create(url);
        String query = uri.getRawQuery() == null ? "" : "?" + uri.getRawQuery();
        return DriverManager.getConnection(
                "jdbc:postgresql://" + uri.getHost() + ":" + uri.getPort() + uri.getPath() + query,
                uri.getUserInfo(),
                "");
    }

    private static Optional<JsonElement> given(JsonObject arguments, String name) {
        return Optional.ofNullable(arguments.get(name)).filter(value -> !value.isJsonNull());
    }

    private static Optional<Duration> millis(JsonObject arguments, String name) {
        return given(arguments, name).map(value -> Duration.ofMillis(value.getAsLong()));
    }

    private static String text(JsonObject arguments, String name) {
        return arguments.get(name).getAsString();
    }

    private static List<String> texts(JsonElement array) {
        return array.getAsJsonArray().asList().stream()
                .map(JsonElement::getAsString)
                .toList();
    }
}
