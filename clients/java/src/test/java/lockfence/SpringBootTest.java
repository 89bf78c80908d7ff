package lockfence;

import static lockfence.kit.Checks.eventually;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.List;
import java.util.concurrent.TimeUnit;
import lockfence.app.Application;
import lockfence.kit.EachDriver;
import lockfence.kit.Programs;
import lockfence.kit.Scenario;
import lockfence.kit.Server;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.api.io.TempDir;
import org.springframework.beans.factory.DisposableBean;
import org.springframework.context.annotation.AnnotationConfigApplicationContext;
import org.springframework.data.redis.connection.RedisConnectionFactory;
import org.springframework.data.redis.connection.RedisStandaloneConfiguration;
import org.springframework.data.redis.connection.jedis.JedisConnectionFactory;
import org.springframework.data.redis.connection.lettuce.LettuceConnectionFactory;

class SpringBootTest extends Scenario {
    private static final long TURNS = 5;
    /** Each instance needs several seconds of CPU to start, which takes minutes on a busy machine. */
    private static final Duration STARTUP = Duration.ofMinutes(5);

    @TempDir
    Path folder;

    @Test
    @Timeout(value = 6, unit = TimeUnit.MINUTES)
    void instancesRunAJobOnceAndTakeTurns() throws Exception {
        Server server = server();
        server.send("SET", "turns", 0);
        List<Process> instances =
                List.of(start(server, "/jedis/"), start(server, "/jedis/"), start(server, "/lettuce-core/"));
        for (Process instance : instances) {
            eventually(STARTUP, () -> {
                assertTrue(instance.isAlive(), Files.readString(folder.resolve("log")));
                return number(server, "turns:" + instance.pid()) >= TURNS;
            });
        }
        instances.forEach(Process::destroy);
        long turns = 0;
        for (Process instance : instances) {
            instance.waitFor();
            turns += number(server, "turns:" + instance.pid());
        }
        assertEquals(1, number(server, "reports"));
        assertEquals(turns, number(server, "turns"));
        assertEquals(1, server.count("report", "holders"));
    }

    @Test
    void aLockfenceFollowsItsFactoryThroughARestartAndUsesItsDatabase() throws Exception {
        Server server = server();
        var settings = new RedisStandaloneConfiguration(Server.HOST, server.port());
        settings.setDatabase(3);
        var factory = new LettuceConnectionFactory(settings);
        own(factory::destroy);
        Lockfence locks = own(SpringLockfence.create(factory));
        for (int run = 0; run < 2; run++) {
            factory.start();
            locks.acquire("a").close();
            factory.stop();
        }
        assertEquals(1, server.statistic("db3:keys="));
    }

    /** Spring stops the factory before it destroys beans, and before it awaits jobs with {@code await-termination}. */
    @EachDriver
    void aBeanCanWriteAndReleaseWhileItIsDestroyed(String driver) throws Exception {
        Server server = server();
        var settings = new RedisStandaloneConfiguration(Server.HOST, server.port());
        var factory = driver.equals("lettuce")
                ? new LettuceConnectionFactory(settings)
                : new JedisConnectionFactory(settings);
        try (var context = new AnnotationConfigApplicationContext()) {
            context.registerBean("redis", RedisConnectionFactory.class, () -> factory);
            context.registerBean(Lockfence.class, () -> SpringLockfence.create(factory));
            context.registerBean(Leader.class);
            context.refresh();
        }
        assertEquals("resigned", server.send("GET", "state"));
        assertEquals(0, server.count("leader", "holders"));
        assertFalse(factory.isRunning());
    }

    /** Holds a lock for as long as its application runs. */
    static final class Leader implements DisposableBean {
        private final HeldLock lock;

        Leader(Lockfence locks) throws InterruptedException {
            lock = locks.acquire("leader", LONG);
        }

        @Override
        public void destroy() {
            lock.write("state", "resigned");
            lock.close();
        }
    }

    /** Spring Boot uses the driver that is left on the class path. */
    private Process start(Server server, String without) throws IOException {
        List<String> command = Programs.java(
                path -> !path.contains(without),
                Application.class.getName(),
                "--spring.data.redis.host=" + Server.HOST,
                "--spring.data.redis.port=" + server.port());
        Process instance = new ProcessBuilder(command)
                .redirectErrorStream(true)
                .redirectOutput(
                        ProcessBuilder.Redirect.appendTo(folder.resolve("log").toFile()))
                .start();
        own(() -> instance.destroyForcibly().waitFor());
        return instance;
    }

    private static long number(Server server, String key) {
        return (Long) server.send("INCRBY", key, 0);
    }
}
