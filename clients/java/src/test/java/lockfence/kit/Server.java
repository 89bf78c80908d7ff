package lockfence.kit;

import static java.nio.charset.StandardCharsets.UTF_8;
import static lockfence.kit.Checks.eventually;
import static org.junit.jupiter.api.Assertions.assertEquals;

import java.io.File;
import java.io.IOException;
import java.lang.module.ModuleDescriptor.Version;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.Comparator;
import java.util.List;
import java.util.Optional;
import java.util.regex.Pattern;
import java.util.stream.Stream;
import redis.clients.jedis.Jedis;
import redis.clients.jedis.util.SafeEncoder;

/** A Redis with its own port and folder. */
public final class Server implements AutoCloseable {
    public static final String HOST = "127.0.0.1";

    private static final int START_ATTEMPTS = 5;
    private static final Pattern READY = Pattern.compile("Ready to accept connections|Sentinel ID is");
    private static final Pattern REDIS_VERSION = Pattern.compile("Redis server v=(\\d+\\.\\d+)");

    private final Path folder;
    private final List<String> options;
    private Process process;
    private int port;

    private Server(List<String> options) throws IOException {
        this.folder = Files.createTempDirectory("lockfence-java-");
        this.options = options;
    }

    public static Server withModule(String... options) throws Exception {
        return start(Stream.concat(Stream.of("--loadmodule", module()), Stream.of(options))
                .toArray(String[]::new));
    }

    public static Server start(String... options) throws Exception {
        Server server = new Server(List.of(options));
        for (int attempt = 0; attempt < START_ATTEMPTS; attempt++) {
            if (server.launch(Programs.freePort())) {
                return server;
            }
        }
        throw new AssertionError("the server does not start: " + server.log());
    }

    public static Server sentinelOf(Server primary) throws Exception {
        Server sentinel = start("--sentinel");
        sentinel.send("SENTINEL", "MONITOR", "main", HOST, primary.port, 1);
        return sentinel;
    }

    private static String module() {
        Path target = Programs.ROOT.resolve(System.getenv().getOrDefault("CARGO_TARGET_DIR", "target"));
        return Optional.ofNullable(System.getenv("LOCKFENCE_MODULE"))
                .or(() -> Stream.of("release", "debug")
                        .map(kind ->
                                target.resolve(kind).resolve("liblockfence.so").toFile())
                        .filter(File::exists)
                        .max(Comparator.comparing(File::lastModified))
                        .map(File::getPath))
                .orElseThrow(() -> new AssertionError("no module: run `cargo build`, or set LOCKFENCE_MODULE"));
    }

    private boolean launch(int port) throws Exception {
        this.port = port;
        Files.writeString(folder.resolve("redis.conf"), ""); // a sentinel needs one
        List<String> command = new ArrayList<>(List.of("redis-server", "redis.conf", "--bind", HOST, "--save", ""));
        command.addAll(List.of("--port", String.valueOf(port), "--cluster-port", String.valueOf(Programs.freePort())));
        if (options.contains("--cluster-enabled") && protectsClusterBus()) {
            command.addAll(List.of("--cluster-bus-port-protected-mode", "no"));
        }
        command.addAll(options);
        process = new ProcessBuilder(command)
                .directory(folder.toFile())
                .redirectErrorStream(true)
                .redirectOutput(folder.resolve("log").toFile())
                .start();
        eventually(() -> !process.isAlive() || READY.matcher(log()).find());
        return process.isAlive();
    }

    /** From Redis 8.12, a cluster node without TLS starts only if its bus is declared to be on a trusted network. */
    private boolean protectsClusterBus() throws IOException, InterruptedException {
        var found = REDIS_VERSION.matcher(Programs.run(folder, List.of("redis-server", "--version")));
        return found.find() && Version.parse(found.group(1)).compareTo(Version.parse("8.12")) >= 0;
    }

    private String log() throws IOException {
        return Files.readString(folder.resolve("log"));
    }

    public int port() {
        return port;
    }

    /** Sends one command on a new connection. A text reply is a String. */
    public Object send(String command, Object... arguments) {
        try (Jedis jedis = new Jedis(HOST, port, (int) Checks.PATIENCE.toMillis())) {
            String[] words = Stream.of(arguments).map(String::valueOf).toArray(String[]::new);
            return SafeEncoder.encodeObject(jedis.sendCommand(() -> command.getBytes(UTF_8), words));
        }
    }

    /** A number of LOCK.INFO, or 0. */
    public long count(String lock, String field) {
        return send("LOCK.INFO", lock) instanceof List<?> info
                        && info.get(info.indexOf(field) + 1) instanceof Long number
                ? number
                : 0;
    }

    /** The number that follows a text in INFO, or 0. */
    public long statistic(String prefix) {
        var found = Pattern.compile(Pattern.quote(prefix) + "(\\d+)", Pattern.CASE_INSENSITIVE)
                .matcher((String) send("INFO", "EVERYTHING"));
        return found.find() ? Long.parseLong(found.group(1)) : 0;
    }

    /** Takes a lock for an hour, as the owner {@code rival}. */
    public long occupy(String lock) {
        return (Long) send("LOCK.ACQUIRE", lock, "rival", 3_600_000);
    }

    public void vacate(String lock) {
        assertEquals(1L, send("LOCK.RELEASE", lock, "rival"));
    }

    public void pause() throws IOException, InterruptedException {
        signal("STOP");
    }

    public void resume() throws IOException, InterruptedException {
        signal("CONT");
    }

    public void kill() {
        process.destroyForcibly().onExit().join();
    }

    /** Kills the server, and starts it again on its port and folder. */
    public void crash() throws Exception {
        kill();
        eventually(() -> launch(port));
    }

    private void signal(String name) throws IOException, InterruptedException {
        Programs.run(folder, List.of("sh", "-c", "kill -" + name + " " + process.pid()));
    }

    @Override
    public void close() throws IOException {
        kill();
        Programs.delete(folder);
    }
}
