package lockfence;

import static lockfence.kit.Checks.eventually;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.nio.file.Files;
import java.nio.file.Path;
import java.util.regex.Pattern;
import lockfence.kit.EachDriver;
import lockfence.kit.Programs;
import lockfence.kit.Scenario;
import lockfence.kit.Server;
import lockfence.kit.Task;
import org.junit.jupiter.api.io.TempDir;

/** A program outside of the checkout, with the jar and one driver. */
class JarTest extends Scenario {
    private static final String PROGRAM = """
            import java.time.Duration;
            import lockfence.*;

            public class Main {
                public static void main(String[] arguments) throws Exception {
                    String url = arguments[0];
                    try (var client = CLIENT.create(url); Lockfence locks = ENTRY.create(client)) {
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

    @EachDriver
    void aProgramIsFenced(String driver, @TempDir Path folder) throws Exception {
        boolean isLettuce = driver.equals("lettuce");
        Files.writeString(
                folder.resolve("Main.java"),
                isLettuce
                        ? program("io.lettuce.core.RedisClient", "LettuceLockfence")
                        : program("redis.clients.jedis.RedisClient", "JedisLockfence"));
        Pattern jars = Pattern.compile(
                isLettuce
                        ? "lettuce|netty|reactor|reactive-streams|authx|slf4j-api"
                        : "jedis|pool2|json|gson|authx|slf4j-api");
        Server server = server();
        String url = "redis://" + Server.HOST + ":" + server.port();
        Task<String> program =
                Task.start(() -> Programs.run(folder, Programs.java(jars.asPredicate(), "Main.java", url)));
        eventually(
                () -> server.count("lock", "waiters") == 1 || program.future().isDone());
        server.send("LOCK.BREAK", "lock");
        assertTrue(program.result().contains("the late write was rejected"), program.result());
        assertEquals("250", server.send("GET", "balance"));
    }

    private static String program(String client, String entry) {
        return PROGRAM.replace("CLIENT", client).replace("ENTRY", entry);
    }
}
