package lockfence;

import static lockfence.kit.Checks.eventually;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.io.File;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.List;
import java.util.concurrent.TimeUnit;
import java.util.regex.Pattern;
import javax.tools.ToolProvider;
import lockfence.kit.Postgres;
import lockfence.kit.Programs;
import lockfence.kit.Proxy;
import lockfence.kit.Scenario;
import lockfence.kit.Server;
import lockfence.kit.Task;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.api.io.TempDir;

/** Programs outside of the checkout, with the jar. */
class JarTest extends Scenario {
    private static final Path PROGRAMS = Path.of("src/test/programs").toAbsolutePath();

    @TempDir
    Path folder;

    @Test
    void theReadmeRunsAsPastedOnOneServerAndOnACluster() throws Exception {
        String lastLine = "// charged\n";
        Server managed = own(Server.start());
        String examples = exampleWith("receipt")
                + exampleWith("acquireAll")
                + exampleWith("Fence fence").replace("127.0.0.1:6379", Server.HOST + ":" + managed.port())
                + exampleWith(".detach(");
        Files.writeString(
                folder.resolve("Main.java"), exampleWith("class Main").replace(lastLine, lastLine + examples));
        String driver = blocksOfReadme("xml").get(0).replaceFirst("(?s).*?</dependency>", "");
        String path = classPathOf("<dependencies>" + driver + "</dependencies>");
        Server single = server();
        for (Server server : List.of(single, cluster().get(0))) {
            String output = Programs.run(folder, Programs.java(path, "Main.java", Server.HOST + ":" + server.port()));
            assertTrue(output.endsWith("charged\ncharged\nexporting"), output);
        }
        assertEquals(List.of("shipped", "1"), managed.send("MGET", "{order:7}:state", "{order:7}:parcels"));
        assertEquals("encoded", single.send("GET", "{video:9}:state"));
    }

    @Test
    void theReadmesJobWaitsOutAPauseAndRunsOnce() throws Exception {
        String program = """
                import java.time.Duration;
                import lockfence.*;
                import org.springframework.scheduling.annotation.Scheduled;

                public record Job(Lockfence locks, String render) {
                    public static void main(String[] arguments) throws InterruptedException {
                        try (var jedis = redis.clients.jedis.RedisClient.create(arguments[0]);
                                Lockfence locks = JedisLockfence.create(jedis)) {
                            new Job(locks, arguments[1]).report();
                        }
                    }
                    %s
                }
                """.formatted(exampleWith("@Scheduled"));
        Files.writeString(folder.resolve("Job.java"), program);
        Files.writeString(folder.resolve("Impatient.java"), program.replace("ofMinutes(1)", "ofMillis(100)"));
        Server primary = server();
        String address = "redis://" + Server.HOST + ":" + primary.port();
        replicate(primary, Duration.ZERO).kill();
        eventually(() -> primary.send("INFO", "lockfence").toString().contains("replica_wait_state:paused"));
        Task<String> first =
                Task.start(() -> Programs.run(folder, Programs.java(path -> true, "Job.java", address, "first")));
        eventually(() -> first.future().isDone() || primary.count("lock:{report}", "waiters") == 1);
        primary.send("CONFIG", "SET", "lockfence.replica-wait-ms", 0);
        first.result();
        String second = Programs.run(folder, Programs.java(path -> true, "Impatient.java", address, "second"));
        assertTrue(second.contains("another client holds"), second);
        assertEquals("first", primary.send("GET", "{report}:text"));
    }

    @Test
    void theReadmesBeansKeepLocksAndDataOnTheirOwnServers() throws Exception {
        Server locks = server();
        Server data = own(Server.start());
        String beans = exampleWith("defaultCandidate").replace("7379", "" + locks.port())
                + exampleWith("lockRegistry").replaceFirst("(?s).*?}", "");
        String program = Files.readString(PROGRAMS.resolve("TwoServers.java")).replace("// the README's beans", beans);
        Path source = Files.writeString(folder.resolve("TwoServers.java"), program + exampleWith("class Orders"));
        String path = folder + File.pathSeparator + System.getProperty("java.class.path");
        String[] compilation = {"-parameters", "-proc:none", "-cp", path, "-d", folder.toString(), source.toString()};
        assertEquals(0, ToolProvider.getSystemJavaCompiler().run(null, null, null, compilation));
        Programs.run(folder, Programs.java(path, "shop.TwoServers", "--spring.data.redis.port=" + data.port()));
        assertEquals(List.of("shipped", "cached"), data.send("MGET", "{order:7}:state", "page"));
        assertEquals(2L, locks.send("EXISTS", "lock:{order:7}", "lock:app:page"));
        assertEquals(0L, locks.send("EXISTS", "{order:7}:state", "page"));
    }

    @Test
    void theReadmesObserverTracesAWaitBehindALocalWaiter() throws Exception {
        Path observer = Files.writeString(folder.resolve("LockTelemetry.java"), exampleWith("record LockTelemetry"));
        // These are not in pom.xml, because Lettuce starts to measure latency if it finds Micrometer's dependencies.
        String sdks = classPathOf("""
                <dependencies>
                  <dependency>
                    <groupId>io.micrometer</groupId><artifactId>micrometer-core</artifactId><version>1.18.0</version>
                  </dependency>
                  <dependency>
                    <groupId>io.opentelemetry</groupId><artifactId>opentelemetry-sdk-testing</artifactId>
                    <version>1.68.0</version>
                  </dependency>
                </dependencies>
                """);
        String path = String.join(File.pathSeparator, folder.toString(), sdks, System.getProperty("java.class.path"));
        String[] compilation = {"-proc:none", "-cp", path, "-d", "" + folder, "" + observer, PROGRAMS + "/Traced.java"};
        assertEquals(0, ToolProvider.getSystemJavaCompiler().run(null, null, null, compilation));
        String output = Programs.run(folder, Programs.java(path, "Traced", "" + server().port()));
        assertTrue(output.endsWith("""
                under the request: lock wait, whole: true
                error: lock wait
                [tag(kind=acct), tag(outcome=granted), tag(phase=wait)] 3
                [tag(kind=acct), tag(outcome=released), tag(phase=hold)] 3
                [tag(kind=other), tag(outcome=failed), tag(phase=wait)] 1"""), output);
    }

    /** Kotlin's compiler needs ten seconds of CPU, which takes minutes on a busy machine. */
    @Test
    @Timeout(value = 6, unit = TimeUnit.MINUTES)
    void theReadmesWithLockServesCoroutines() throws Exception {
        Files.writeString(
                folder.resolve("WithLock.kt"), blocksOfReadme("kotlin").get(0));
        String kotlin = classPathOf("""
                <dependencies>
                  <dependency>
                    <groupId>org.jetbrains.kotlin</groupId><artifactId>kotlin-compiler-embeddable</artifactId>
                    <version>2.2.20</version>
                  </dependency>
                  <dependency>
                    <groupId>org.jetbrains.kotlinx</groupId><artifactId>kotlinx-coroutines-core-jvm</artifactId>
                    <version>1.10.2</version>
                  </dependency>
                </dependencies>
                """);
        String path = String.join(File.pathSeparator, ".", kotlin, System.getProperty("java.class.path"));
        List<String> compiler = Programs.java(kotlin, "org.jetbrains.kotlin.cli.jvm.K2JVMCompiler");
        compiler.addAll(List.of("-Werror", "-no-stdlib", "-cp", path, "WithLock.kt", PROGRAMS + "/Coroutines.kt"));
        Programs.run(folder, compiler);
        Server server = server();
        Programs.run(folder, Programs.java(path, "CoroutinesKt", "" + server.port()));
        assertEquals("200", server.send("GET", "turns"));
        assertEquals(0, server.count("cancelled", "holders"));
    }

    /** Boot 3.2 has the oldest drivers that the README names. */
    @Test
    void theOldestVersionsWork() throws Exception {
        String path = classPathOf("""
                <dependencyManagement><dependencies><dependency>
                  <groupId>org.springframework.boot</groupId><artifactId>spring-boot-dependencies</artifactId>
                  <version>3.2.12</version><type>pom</type><scope>import</scope>
                </dependency></dependencies></dependencyManagement>
                <dependencies>
                  <dependency><groupId>org.springframework.data</groupId><artifactId>spring-data-redis</artifactId></dependency>
                  <dependency><groupId>io.lettuce</groupId><artifactId>lettuce-core</artifactId></dependency>
                  <dependency><groupId>redis.clients</groupId><artifactId>jedis</artifactId></dependency>
                </dependencies>
                """);
        Server single = server();
        Server cluster = clusterOfOne();
        List<String> command = Programs.java(path, PROGRAMS + "/OnBoot3.java", "" + single.port(), "" + cluster.port());
        for (int driver = 0; driver < 2; driver++) {
            Proxy proxy = own(new Proxy(single));
            proxy.loseReplyOf("INCR");
            command.add("" + proxy.port());
        }
        Programs.run(folder, command);
        assertEquals("2", single.send("GET", "unanswered"));
        assertEquals("8", single.send("GET", "{a}n"));
        assertEquals("4", cluster.send("GET", "{a}n"));
        Programs.run(
                folder, Programs.java(path, PROGRAMS + "/AwaitedJobs.java", "" + single.port(), "" + cluster.port()));
    }

    @Test
    void versionsThatCannotWorkAreRefusedAtStartup() throws Exception {
        String path = classPathOf("""
                <dependencyManagement><dependencies><dependency>
                  <groupId>org.springframework.boot</groupId><artifactId>spring-boot-dependencies</artifactId>
                  <version>2.7.18</version><type>pom</type><scope>import</scope>
                </dependency></dependencies></dependencyManagement>
                <dependencies>
                  <dependency><groupId>org.springframework.data</groupId><artifactId>spring-data-redis</artifactId></dependency>
                  <dependency><groupId>io.lettuce</groupId><artifactId>lettuce-core</artifactId></dependency>
                  <dependency><groupId>redis.clients</groupId><artifactId>jedis</artifactId><version>4.4.8</version></dependency>
                </dependencies>
                """);
        String output = Programs.run(folder, Programs.java(path, PROGRAMS + "/OnBoot2.java", "" + server().port()));
        assertEquals(
                List.of(
                        "lockfence needs Lettuce 6.3 or later",
                        "lockfence needs Spring Data Redis 3.2 (Spring Boot 3.2) or later",
                        "lockfence needs Jedis 5 or later",
                        "lockfence needs Jedis 5 or later"),
                output.lines()
                        .filter(line -> line.startsWith("lockfence needs"))
                        .toList(),
                output);
    }

    @Test
    void noWriteOfAnAwaitedJobFailsAtSpringsShutdown() throws Exception {
        Server single = server();
        Server cluster = clusterOfOne();
        Programs.run(
                folder,
                Programs.java(path -> true, PROGRAMS + "/AwaitedJobs.java", "" + single.port(), "" + cluster.port()));
        assertEquals("done", single.send("GET", "{a}state"));
        assertEquals("done", cluster.send("GET", "{a}state"));
    }

    @Test
    void aProgramForVersion200Works() throws Exception {
        Server data = own(Server.start());
        String sql = own(new Postgres()).url();
        String program = PROGRAMS + "/Version200.java";
        List<String> command = Programs.java(path -> true, program, "" + server().port(), "" + data.port(), sql);
        assertTrue(Programs.run(folder, command).contains("all as in 2.0.0"));
    }

    /** The recipes use no library. The replica is distant, so it has a result in time only if that was confirmed. */
    @Test
    void theManualsScriptsForSpringAndRedissonAreConfirmed() throws Exception {
        String recipes = String.join("\n", blocksOf(Programs.ROOT.resolve("docs/scripts.md"), "java"));
        String program = Files.readString(PROGRAMS.resolve("Receipts.java"));
        Files.writeString(folder.resolve("Receipts.java"), program.replace("// the manual's recipes", recipes));
        String redisson = classPathOf("""
                <dependencies>
                  <dependency>
                    <groupId>org.redisson</groupId><artifactId>redisson</artifactId><version>4.8.0</version>
                  </dependency>
                </dependencies>
                """);
        String path = System.getProperty("java.class.path") + File.pathSeparator + redisson;
        String alone = "" + server().port();
        Server primary = server();
        Server replica = replicate(primary, Duration.ofMillis(50));
        Programs.run(folder, Programs.java(path, "Receipts.java", alone, "" + primary.port(), "" + replica.port()));
    }

    private static String exampleWith(String text) throws Exception {
        List<String> found = blocksOfReadme("java").stream()
                .filter(block -> block.contains(text))
                .toList();
        assertEquals(1, found.size(), "examples with " + text);
        return found.get(0);
    }

    private static List<String> blocksOfReadme(String language) throws Exception {
        return blocksOf(Path.of("README.md"), language);
    }

    private static List<String> blocksOf(Path page, String language) throws Exception {
        return Pattern.compile("```" + language + "\n(.*?)```", Pattern.DOTALL)
                .matcher(Files.readString(page))
                .results()
                .map(block -> block.group(1))
                .toList();
    }

    private String classPathOf(String dependencies) throws Exception {
        String pom = """
                <project>
                  <modelVersion>4.0.0</modelVersion>
                  <groupId>outside</groupId><artifactId>outside</artifactId><version>1</version>
                  %s
                </project>
                """.formatted(dependencies);
        Files.writeString(folder.resolve("pom.xml"), pom);
        String goal = "org.apache.maven.plugins:maven-dependency-plugin:3.11.0:build-classpath";
        Programs.run(folder, List.of("mvn", "--batch-mode", "--quiet", goal, "-Dmdep.outputFile=classpath"));
        return System.getProperty("lockfence.jar") + File.pathSeparator + Files.readString(folder.resolve("classpath"));
    }
}
