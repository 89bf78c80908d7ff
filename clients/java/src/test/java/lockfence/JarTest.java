package lockfence;

import static lockfence.kit.Checks.eventually;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.io.File;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.List;
import lockfence.kit.Programs;
import lockfence.kit.Scenario;
import lockfence.kit.Server;
import lockfence.kit.Task;
import org.junit.jupiter.api.io.TempDir;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.CsvSource;

/** A program outside of the checkout, with the jar and one driver. */
class JarTest extends Scenario {
    private static final String PROGRAM = """
            import java.time.Duration;
            import lockfence.*;

            public class Main {
                public static void main(String[] arguments) throws Exception {
                    String url = arguments[0];
                    try (var client = CLIENT(url); Lockfence locks = ENTRY.create(client)) {
                        HeldLock first = locks.acquire("lock");
                        first.write("balance", 100);
                        try (HeldLock second = locks.acquire("lock", LockOptions.defaults().maxWait(Duration.ofMinutes(1)))) {
                            second.transaction(tx -> tx.call("INCRBY", "balance", 150));
                        }
                        try {
                            first.write("balance", 101);
                        } catch (FencedException late) {
                            System.out.println("the late write was rejected");
                        }
                    }
                }
            }
            """;

    /** These are the oldest versions that the README names. */
    @ParameterizedTest
    @CsvSource({
        "io.lettuce:lettuce-core:6.6.0.RELEASE, io.lettuce.core.RedisClient.create, LettuceLockfence",
        "redis.clients:jedis:6.0.0, new redis.clients.jedis.JedisPooled, JedisLockfence"
    })
    void aProgramIsFenced(String driver, String client, String entry, @TempDir Path folder) throws Exception {
        Files.writeString(
                folder.resolve("Main.java"), PROGRAM.replace("CLIENT", client).replace("ENTRY", entry));
        String path = System.getProperty("lockfence.jar") + File.pathSeparator + classPathOf(driver, folder);
        Server server = server();
        String url = "redis://" + Server.HOST + ":" + server.port();
        Task<String> program = Task.start(() -> Programs.run(folder, Programs.java(path, "Main.java", url)));
        eventually(
                () -> server.count("lock", "waiters") == 1 || program.future().isDone());
        server.send("LOCK.BREAK", "lock");
        assertTrue(program.result().contains("the late write was rejected"), program.result());
        assertEquals("250", server.send("GET", "balance"));
    }

    private static String classPathOf(String driver, Path folder) throws Exception {
        String[] coordinates = driver.split(":", -1);
        String pom = """
                <project>
                  <modelVersion>4.0.0</modelVersion>
                  <groupId>outside</groupId><artifactId>outside</artifactId><version>1</version>
                  <dependencies>
                    <dependency><groupId>%s</groupId><artifactId>%s</artifactId><version>%s</version></dependency>
                  </dependencies>
                </project>
                """.formatted(coordinates[0], coordinates[1], coordinates[2]);
        Files.writeString(folder.resolve("pom.xml"), pom);
        String goal = "org.apache.maven.plugins:maven-dependency-plugin:3.11.0:build-classpath";
        Programs.run(folder, List.of("mvn", "--batch-mode", "--quiet", goal, "-Dmdep.outputFile=classpath"));
        return Files.readString(folder.resolve("classpath"));
    }
}
