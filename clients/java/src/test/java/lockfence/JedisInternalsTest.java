package lockfence;

import static java.nio.charset.StandardCharsets.ISO_8859_1;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;

import java.io.File;
import java.io.IOException;
import java.net.URISyntaxException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.Collections;
import java.util.List;
import java.util.Locale;
import java.util.jar.JarEntry;
import java.util.jar.JarFile;
import lockfence.conformance.JedisClients;
import lockfence.kit.Programs;
import lockfence.kit.Scenario;
import lockfence.kit.Server;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;
import redis.clients.jedis.UnifiedJedis;

/** A Jedis whose private fields have other names. */
class JedisInternalsTest extends Scenario {
    private static final List<String> FIELDS =
            List.of("provider", "executor", "maxAttempts", "pool", "dataSource", "connection");

    @Test
    void locksWorkAndEachFieldGetsOneWarning(@TempDir Path folder) throws Exception {
        Server server = server();
        writeRenamedClasses(folder);
        String path = folder + File.pathSeparator + System.getProperty("java.class.path");
        String output = Programs.run(folder, Programs.java(path, Main.class.getName(), "" + server.port()));
        assertEquals("2", server.send("GET", "n"));
        for (String field : FIELDS) {
            String warning = "cannot read Jedis's field " + field + ",";
            assertEquals(
                    1, output.lines().filter(line -> line.contains(warning)).count(), output);
        }
    }

    /** Fails if a new version of Jedis has changed a field. */
    @Test
    void thisJedisCausesNoWarning(@TempDir Path folder) throws Exception {
        String path = System.getProperty("java.class.path");
        String output = Programs.run(folder, Programs.java(path, Main.class.getName(), "" + server().port()));
        assertFalse(output.contains("cannot read"), output);
    }

    /** In a class file, a name follows the byte 1 and two bytes for its length. */
    private static void writeRenamedClasses(Path folder) throws IOException, URISyntaxException {
        var location = UnifiedJedis.class.getProtectionDomain().getCodeSource().getLocation();
        try (JarFile jar = new JarFile(new File(location.toURI()))) {
            for (JarEntry entry : Collections.list(jar.entries())) {
                String original = new String(jar.getInputStream(entry).readAllBytes(), ISO_8859_1);
                String renamed = original;
                for (String field : FIELDS) {
                    String header = "\1\0" + (char) field.length();
                    renamed = renamed.replace(header + field, header + field.toUpperCase(Locale.ROOT));
                }
                if (!renamed.equals(original)) {
                    Path copy = folder.resolve(entry.getName());
                    Files.createDirectories(copy.getParent());
                    Files.writeString(copy, renamed, ISO_8859_1);
                }
            }
        }
    }

    static final class Main {
        public static void main(String[] arguments) throws InterruptedException {
            for (int round = 0; round < 2; round++) {
                try (UnifiedJedis client = JedisClients.single(Integer.parseInt(arguments[0]));
                        Lockfence locks = JedisLockfence.create(client);
                        HeldLock lock = locks.acquire("a")) {
                    lock.call("INCR", "n");
                }
            }
        }
    }
}
