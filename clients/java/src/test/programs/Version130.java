import java.util.List;
import lockfence.*;
import redis.clients.jedis.RedisClient;

/** Relies on what version 1.3.0 promised, and is never to be changed. Its argument is the port of a server. */
public class Version130 {
    public static void main(String[] arguments) throws Exception {
        int port = Integer.parseInt(arguments[0]);
        RedisClient redis = RedisClient.create("127.0.0.1", port);
        redis.set("data", "no lock");
        for (Lockfence locks : List.of(
                JedisLockfence.create(redis),
                LettuceLockfence.create(io.lettuce.core.RedisClient.create("redis://127.0.0.1:" + port)))) {
            try (locks) {
                locks.acquire("data");
                throw new AssertionError("a key with other data was locked");
            } catch (LockfenceException refusal) {
                if (!refusal.getMessage().matches("WRONGTYPE .*another name.*")) {
                    throw refusal;
                }
            }
        }
        System.out.println("all as in 1.3.0");
        System.exit(0);
    }
}
