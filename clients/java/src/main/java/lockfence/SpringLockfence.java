package lockfence;

import java.util.function.Consumer;
import java.util.function.Supplier;
import org.springframework.data.redis.connection.RedisConnectionFactory;
import org.springframework.data.redis.connection.jedis.JedisConnectionFactory;
import org.springframework.data.redis.connection.lettuce.LettuceConnectionFactory;

/** Creates a {@link Lockfence} from a Spring Data Redis connection factory, using your application's Redis settings. */
public final class SpringLockfence {
    private SpringLockfence() {}

    /**
     * Creates a {@code Lockfence} from a Spring Data Redis connection factory.
     *
     * <p>Register the result as a bean, so that requests in progress get up to 2 seconds to finish before Spring stops
     * the factory.
     *
     * @throws IllegalArgumentException if the factory is not a {@code LettuceConnectionFactory} or a
     *     {@code JedisConnectionFactory}
     */
    public static Lockfence create(RedisConnectionFactory factory) {
        return on(factory, Observer.NONE);
    }

    /**
     * Creates a {@code Lockfence} like {@link #create(RedisConnectionFactory)}, which reports each wait and hold to an observer.
     *
     * @see LockEvent
     */
    public static Lockfence createObserved(RedisConnectionFactory factory, Consumer<? super LockEvent> observer) {
        return on(factory, Observer.of(observer));
    }

    private static Lockfence on(RedisConnectionFactory factory, Observer observer) {
        if (factory instanceof LettuceConnectionFactory lettuce) {
            return OnLettuce.create(lettuce, observer);
        }
        if (factory instanceof JedisConnectionFactory jedis) {
            return OnJedis.create(jedis, observer);
        }
        String found = factory == null ? "null" : factory.getClass().getName();
        throw new IllegalArgumentException(
                "expected a LettuceConnectionFactory or a JedisConnectionFactory, not " + found);
    }

    /** Each driver has a class of its own, which is loaded only if the application has that driver. */
    private static final class OnLettuce {
        static Lockfence create(LettuceConnectionFactory factory, Observer observer) {
            SpringRestart restart = new SpringRestart(factory);
            LettuceDriver driver = new LettuceDriver(() -> {
                restart.ensureRunning();
                return factory.getRequiredNativeClient(); // a new one after each start
            });
            return new SpringBean(new SpringDriver(driver, restart, driver::disconnect), factory, observer);
        }
    }

    private static final class OnJedis {
        static Lockfence create(JedisConnectionFactory factory, Observer observer) {
            SpringRestart restart = new SpringRestart(factory);
            JedisDriver.checkVersion();
            var pool = factory.getPoolConfig();
            SpringJedis clients = new SpringJedis(factory);
            Supplier<Object> running = () -> {
                restart.ensureRunning();
                return clients.current();
            };
            JedisPools pools = new JedisPools();
            JedisDriver driver = new JedisDriver(running, pools, pool == null ? 0 : pool.getMaxTotal());
            return new SpringBean(new SpringDriver(driver, restart, pools::disconnect), factory, observer);
        }
    }
}
