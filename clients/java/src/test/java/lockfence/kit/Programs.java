package lockfence.kit;

import static java.nio.charset.StandardCharsets.UTF_8;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.io.File;
import java.io.IOException;
import java.net.InetAddress;
import java.net.ServerSocket;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.Comparator;
import java.util.List;
import java.util.concurrent.TimeUnit;
import java.util.function.Predicate;
import java.util.stream.Stream;

/** Starts the programs that tests need. */
public final class Programs {
    public static final Path ROOT = Path.of("../..").toAbsolutePath().normalize();

    private static final int LONGEST_TEST_MINUTES = 6;

    private Programs() {}

    /** Runs a program to its end, and returns its output. If the test times out first, the program is killed. */
    public static String run(Path folder, List<String> command) throws IOException, InterruptedException {
        // JUnit's timeout cannot interrupt a read from a pipe.
        Path log = Files.createTempFile("lockfence-program", ".log");
        try {
            Process process = new ProcessBuilder(command)
                    .directory(folder.toFile())
                    .redirectErrorStream(true)
                    .redirectOutput(log.toFile())
                    .start();
            boolean hasEnded = awaitOrKill(process);
            String output = new String(Files.readAllBytes(log), UTF_8).strip();
            assertTrue(hasEnded, "the program did not end in time: " + output);
            assertEquals(0, process.waitFor(), output);
            return output;
        } finally {
            Files.delete(log);
        }
    }

    private static boolean awaitOrKill(Process process) {
        try {
            if (process.waitFor(LONGEST_TEST_MINUTES, TimeUnit.MINUTES)) {
                return true;
            }
        } catch (InterruptedException timeout) {
            Thread.currentThread().interrupt();
        }
        process.descendants().forEach(ProcessHandle::destroyForcibly);
        process.destroyForcibly();
        return false;
    }

    /** Java with the library's jar, and those of the tests' jars whose paths pass the filter. */
    public static List<String> java(Predicate<String> filter, String... arguments) {
        List<String> path = new ArrayList<>(List.of(System.getProperty("lockfence.jar")));
        Stream.of(System.getProperty("java.class.path").split(File.pathSeparator))
                .filter(entry -> !entry.endsWith("/classes"))
                .filter(filter)
                .forEach(path::add);
        return java(String.join(File.pathSeparator, path), arguments);
    }

    public static List<String> java(String classPath, String... arguments) {
        List<String> command = new ArrayList<>(List.of(
                Path.of(System.getProperty("java.home"), "bin", "java").toString(),
                "-XX:TieredStopAtLevel=1",
                "-XX:+UseSerialGC",
                "-cp",
                classPath));
        command.addAll(List.of(arguments));
        return command;
    }

    /** Another process may take the port before the caller does. */
    static int freePort() throws IOException {
        try (ServerSocket socket = new ServerSocket(0, 1, InetAddress.getLoopbackAddress())) {
            return socket.getLocalPort();
        }
    }

    static void delete(Path folder) throws IOException {
        try (Stream<Path> files = Files.walk(folder)) {
            for (Path file : files.sorted(Comparator.reverseOrder()).toList()) {
                Files.delete(file);
            }
        }
    }
}
