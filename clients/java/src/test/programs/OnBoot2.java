import lockfence.*;
import org.springframework.data.redis.connection.lettuce.LettuceConnectionFactory;
import redis.clients.jedis.JedisPool;
import redis.clients.jedis.JedisPooled;

/** Prints why each client is refused. Its argument is the port of a server. */
public class OnBoot2 {
    public static void main(String[] arguments) {
        int port = Integer.parseInt(arguments[0]);
        printRefusal(() -> LettuceLockfence.create(io.lettuce.core.RedisClient.create("redis://127.0.0.1:" + port)));
        printRefusal(() -> SpringLockfence.create(new LettuceConnectionFactory("127.0.0.1", port)));
        printRefusal(() -> JedisLockfence.create(new JedisPool("127.0.0.1", port)));
        printRefusal(() -> JedisLockfence.create(new JedisPooled("127.0.0.1", port)));
        System.exit(0);
    }

    static void printRefusal(Runnable creation) {
        try {
            creation.run();
            System.out.println("accepted");
        } catch (IllegalStateException refusal) {
            System.out.println(refusal.getMessage());
        }
    }
}
