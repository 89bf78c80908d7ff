package lockfence;

import static org.junit.jupiter.api.Assertions.assertTrue;

import java.nio.file.Files;
import java.nio.file.Path;
import java.util.List;
import java.util.logging.LogManager;
import lockfence.conformance.Clients;
import lockfence.kit.EachDriver;
import lockfence.kit.Programs;
import lockfence.kit.Scenario;
import org.junit.jupiter.api.io.TempDir;

class ShutdownTest extends Scenario {
    @TempDir
    Path folder;

    @EachDriver
    void aReleaseThatIsGivenUpAtExitIsReported(String driver) throws Exception {
        String port = String.valueOf(server().port());
        Path log = folder.resolve("log");
        Process program = new ProcessBuilder(Programs.java(path -> true, LateJob.class.getName(), driver, port))
                .redirectErrorStream(true)
                .redirectOutput(log.toFile())
                .start();
        own(() -> program.destroyForcibly().waitFor());
        program.waitFor();
        assertTrue(Files.readString(log).contains("lock \"a\" was not released"), Files.readString(log));
    }

    /** Releases its lock in a shutdown hook, after its client has stopped, as a job that Spring awaits does. */
    static final class LateJob {
        public static void main(String[] arguments) throws InterruptedException {
            Clients clients = Clients.connect(arguments[0], "single", List.of(arguments[1]));
            HeldLock lock = clients.locks().acquire("a", LONG);
            Runtime.getRuntime().addShutdownHook(new Thread(() -> {
                LogManager.getLogManager().reset(); // the JDK's own hook does this, at about the same time
                clients.closeClient().run();
                lock.close();
                clients.locks().close();
            }));
            System.exit(0);
        }
    }
}
