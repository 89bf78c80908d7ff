package lockfence;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.io.File;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.List;
import java.util.regex.Pattern;
import lockfence.kit.Programs;
import lockfence.kit.Scenario;
import lockfence.kit.Server;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;

/** Programs outside of the checkout, with the jar. */
class JarTest extends Scenario {
    private static final Path PROGRAMS = Path.of("src/test/programs").toAbsolutePath();

    @TempDir
    Path folder;

    @Test
    void theReadmeRunsAsPastedOnOneServerAndOnACluster() throws Exception {
        List<String> code = blocksOfReadme("java");
        String lastLine = "// charged\n";
        Files.writeString(folder.resolve("Main.java"), code.get(0).replace(lastLine, lastLine + code.get(1)));
        String driver = blocksOfReadme("xml").get(0).replaceFirst("(?s).*?</dependency>", "");
        String path = classPathOf("<dependencies>" + driver + "</dependencies>");
        for (Server server : List.of(server(), cluster().get(0))) {
            String output = Programs.run(folder, Programs.java(path, "Main.java", Server.HOST + ":" + server.port()));
            assertTrue(output.endsWith("charged\ncharged\nexporting"), output);
        }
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
        Programs.run(folder, Programs.java(path, PROGRAMS + "/OnBoot3.java", "" + single.port(), "" + cluster.port()));
        assertEquals("6", single.send("GET", "{a}n"));
        assertEquals("4", cluster.send("GET", "{a}n"));
    }

    @Test
    void aProgramForVersion100Works() throws Exception {
        List<String> command = Programs.java(path -> true, PROGRAMS + "/Version100.java", "" + server().port());
        assertTrue(Programs.run(folder, command).contains("all as in 1.0.0"));
    }

    @Test
    void aProgramForVersion110Works() throws Exception {
        List<String> command = Programs.java(path -> true, PROGRAMS + "/Version110.java", "" + server().port());
        assertTrue(Programs.run(folder, command).contains("all as in 1.1.0"));
    }

    @Test
    void aProgramForVersion120Works() throws Exception {
        Server primary = server();
        replicate(primary, Duration.ZERO);
        List<String> command = Programs.java(path -> true, PROGRAMS + "/Version120.java", "" + primary.port());
        assertTrue(Programs.run(folder, command).contains("all as in 1.2.0"));
    }

    @Test
    void aProgramForVersion130Works() throws Exception {
        List<String> command = Programs.java(path -> true, PROGRAMS + "/Version130.java", "" + server().port());
        assertTrue(Programs.run(folder, command).contains("all as in 1.3.0"));
    }

    private static List<String> blocksOfReadme(String language) throws Exception {
        return Pattern.compile("```" + language + "\n(.*?)```", Pattern.DOTALL)
                .matcher(Files.readString(Path.of("README.md")))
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
