import java.time.Duration;
import java.util.List;
import java.util.concurrent.TimeUnit;
import lockfence.*;
import org.springframework.beans.factory.InitializingBean;
import org.springframework.data.redis.connection.*;
import org.springframework.data.redis.connection.jedis.*;
import org.springframework.data.redis.connection.lettuce.LettuceConnectionFactory;

/**
 * Both drivers of an old Spring Boot, with and without Spring. Arguments: the ports of a server, of a cluster, and of two
 * proxies that each lose the reply of one write.
 */
public class OnBoot3 {
    public static void main(String[] arguments) throws Exception {
        var single = new RedisStandaloneConfiguration("127.0.0.1", Integer.parseInt(arguments[0]));
        var cluster = new RedisClusterConfiguration(List.of("127.0.0.1:" + arguments[1]));
        for (RedisConnectionFactory factory : List.<RedisConnectionFactory>of(
                new LettuceConnectionFactory(single),
                new LettuceConnectionFactory(cluster),
                new JedisConnectionFactory(single),
                new JedisConnectionFactory(single, JedisClientConfiguration.builder().usePooling().build()),
                new JedisConnectionFactory(cluster))) {
            ((InitializingBean) factory).afterPropertiesSet();
            use(SpringLockfence.create(factory));
        }
        use(JedisLockfence.create(new redis.clients.jedis.JedisPooled(single.getHostName(), single.getPort())));
        failOneWrite(LettuceLockfence.create(io.lettuce.core.RedisClient.create("redis://127.0.0.1:" + arguments[2])));
        var jedis = new redis.clients.jedis.JedisPooled("127.0.0.1", Integer.parseInt(arguments[3]));
        failOneWrite(JedisLockfence.create(jedis));
        System.exit(0);
    }

    static void failOneWrite(Lockfence locks) throws InterruptedException {
        try (locks; HeldLock lock = locks.acquire("failing")) {
            lock.call("INCR", "unanswered");
            throw new AssertionError("the write was sent again");
        } catch (UnavailableException failure) {
            if (!failure.mayHaveRun()) {
                throw failure;
            }
        }
    }

    static void use(Lockfence locks) throws InterruptedException {
        try (locks; HeldLock lock = locks.acquire("{a}", LockOptions.defaults().maxWait(Duration.ofMinutes(1)))) {
            lock.call("INCR", "{a}n");
            lock.transaction(tx -> tx.call("INCR", "{a}n"));
            Fence fence = lock.fence(locks);
            fence.write("{a}fenced", 1);
            if (!fence.transaction(tx -> tx.call("INCR", "{a}fenced")).equals(List.of(2L))) {
                throw new AssertionError("a wrong reply through the fence");
            }
            locks.resume(locks.acquire("{a}detached").detach()).close();
            if (locks.getLock("{a}").tryLock(300, TimeUnit.MILLISECONDS)) {
                throw new AssertionError("a second holder");
            }
        }
    }
}
