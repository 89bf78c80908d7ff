package lockfence;

import static java.nio.charset.StandardCharsets.ISO_8859_1;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.io.File;
import java.io.IOException;
import java.net.URISyntaxException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.Collections;
import java.util.jar.JarEntry;
import java.util.jar.JarFile;
import lockfence.conformance.JedisClients;
import lockfence.kit.Programs;
import lockfence.kit.Scenario;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;
import redis.clients.jedis.UnifiedJedis;

/** A Jedis whose private fields have other names. */
class JedisInternalsTest extends Scenario {
    @Test
    void theClientIsRefusedWithTheNameOfTheField(@TempDir Path folder) throws Exception {
        writeRenamedClasses(folder);
        String path = folder + File.pathSeparator + System.getProperty("java.class.path");
        String output = Programs.run(folder, Programs.java(path, Main.class.getName(), "" + server().port()));
        assertTrue(output.matches("(?s).*cannot read a field.*provider.*tested versions.*"), output);
    }

    /** In a class file, a name follows the byte 1 and two bytes for its length. */
    private static void writeRenamedClasses(Path folder) throws IOException, URISyntaxException {
        var location = UnifiedJedis.class.getProtectionDomain().getCodeSource().getLocation();
        try (JarFile jar = new JarFile(new File(location.toURI()))) {
            for (JarEntry entry : Collections.list(jar.entries())) {
                String original = new String(jar.getInputStream(entry).readAllBytes(), ISO_8859_1);
                String renamed = original.replace("\1\0\10provider", "\1\0\10PROVIDER");
                if (!renamed.equals(original)) {
                    Path copy = folder.resolve(entry.getName());
                    Files.createDirectories(copy.getParent());
                    Files.writeString(copy, renamed, ISO_8859_1);
                }
            }
        }
    }

    static final class Main {
        public static void main(String[] arguments) {
            try (UnifiedJedis client = JedisClients.single(Integer.parseInt(arguments[0]))) {
                JedisLockfence.create(client).close();
            } catch (IllegalStateException refusal) {
                System.out.println(refusal.getMessage());
            }
        }
    }
}
