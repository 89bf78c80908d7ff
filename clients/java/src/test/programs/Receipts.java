import java.util.List;
import java.util.Objects;
import java.util.stream.Stream;
import org.redisson.Redisson;
import org.redisson.api.RScript;
import org.redisson.api.RedissonClient;
import org.redisson.client.codec.StringCodec;
import org.redisson.client.protocol.RedisCommand;
import org.redisson.command.CommandAsyncExecutor;
import org.redisson.config.Config;
import org.springframework.data.redis.connection.RedisConnectionFactory;
import org.springframework.data.redis.connection.RedisStandaloneConfiguration;
import org.springframework.data.redis.connection.jedis.JedisConnectionFactory;
import org.springframework.data.redis.connection.lettuce.LettuceConnectionFactory;
import org.springframework.data.redis.core.RedisCallback;
import org.springframework.data.redis.core.StringRedisTemplate;
import org.springframework.data.redis.core.script.RedisScript;
import org.springframework.data.redis.serializer.RedisSerializer;
import redis.clients.jedis.Jedis;

/** Follows the recipes of docs/scripts.md. The arguments are the ports of a lone server, a primary and its replica. */
public class Receipts {
    private static final String HOST = "127.0.0.1";

    // the manual's recipes

    interface Recipe {
        Object run(String script, List<String> keys, Object... arguments);
    }

    public static void main(String[] arguments) {
        int[] ports = Stream.of(arguments).mapToInt(Integer::parseInt).toArray();
        try {
            checkEachDriver(ports[0], ports[0]);
            checkEachDriver(ports[1], ports[2]);
        } catch (RuntimeException | AssertionError failure) {
            failure.printStackTrace();
            System.exit(1);
        }
        System.exit(0); // the drivers' threads are still running
    }

    private static void checkEachDriver(int port, int portOfCopy) {
        Jedis copy = new Jedis(HOST, portOfCopy);
        var address = new RedisStandaloneConfiguration(HOST, port);
        var lettuce = new LettuceConnectionFactory(address);
        lettuce.start();
        check("lettuce", spring(lettuce), copy);
        var jedis = new JedisConnectionFactory(address);
        jedis.start();
        check("jedis", spring(jedis), copy);
        Config config = new Config();
        config.useSingleServer().setAddress("redis://" + HOST + ":" + port);
        RedissonClient redisson = Redisson.create(config);
        check("redisson", (script, keys, words) -> runConfirmed(redisson, script, List.<Object>copyOf(keys), words), copy);
    }

    private static Recipe spring(RedisConnectionFactory factory) {
        StringRedisTemplate redis = new StringRedisTemplate(factory);
        return (script, keys, words) -> runConfirmed(redis, script, keys, words);
    }

    private static void check(String driver, Recipe recipe, Jedis copy) {
        String name = "lock:{" + driver + "}";
        String data = "{" + driver + "}:data";
        List<String> lock = List.of(name);
        long token = (Long) recipe.run(ACQUIRE, lock, "me/1", "600000");
        expect(true, copy.exists(name));
        expect(null, recipe.run(ACQUIRE, lock, "you/1", "600000"));
        expect(1L, recipe.run(EXTEND, lock, "me/1", "600000"));
        expect(null, recipe.run(EXTEND, lock, "you/1", "600000"));
        expect("OK", recipe.run(WRITE, List.of(name, data), "" + token, "new"));
        expect("new", copy.get(data));
        try {
            recipe.run(WRITE, List.of(name, data), "" + (token - 1), "stale");
            throw new AssertionError(driver + " wrote with a stale token");
        } catch (RuntimeException refusal) {
            expect(true, (refusal + " " + refusal.getCause()).contains("FENCED"));
        }
        try {
            recipe.run("return {'of another primary', 1}", lock);
            throw new AssertionError(driver + " ignored a failed confirmation");
        } catch (RuntimeException refusal) {
            expect(true, (refusal + " " + refusal.getCause()).contains("NOREPLICAS"));
        }
    }

    private static void expect(Object expected, Object found) {
        if (!Objects.equals(expected, found)) {
            throw new AssertionError("expected " + expected + ", found " + found);
        }
    }
}
