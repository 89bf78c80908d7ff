import io.lettuce.core.RedisChannelHandler;
import io.lettuce.core.RedisConnectionStateListener;
import java.net.SocketAddress;
import java.util.*;
import java.util.concurrent.*;
import java.util.concurrent.atomic.AtomicBoolean;
import lockfence.*;
import org.springframework.beans.factory.DisposableBean;
import org.springframework.context.Lifecycle;
import org.springframework.context.annotation.AnnotationConfigApplicationContext;
import org.springframework.data.redis.connection.*;
import org.springframework.data.redis.connection.jedis.JedisConnectionFactory;
import org.springframework.data.redis.connection.lettuce.LettuceConnectionFactory;

/** Jobs write without a pause while Spring shuts down. Arguments: the ports of a server and of a cluster. */
public class AwaitedJobs {
    /** More than Jedis's pool has connections. */
    static final int JOBS = 12;

    public static void main(String[] arguments) throws Exception {
        var single = new RedisStandaloneConfiguration("127.0.0.1", Integer.parseInt(arguments[0]));
        var cluster = new RedisClusterConfiguration(List.of("127.0.0.1:" + arguments[1]));
        try {
            for (WatchedFactory factory : List.of(new WatchedFactory(single), new WatchedFactory(cluster))) {
                shutDownUnderJobs(factory);
                check(!factory.connections.isEmpty(), "the listener of the factory's client saw no connection");
                check(!factory.wasInUseAtStop, "the factory stopped with a connection open, on which it can hang");
            }
            shutDownUnderJobs(new JedisConnectionFactory(single));
            shutDownUnderJobs(new JedisConnectionFactory(cluster));
        } catch (Exception | AssertionError failure) {
            failure.printStackTrace();
            System.exit(1);
        }
        System.exit(0);
    }

    static void shutDownUnderJobs(RedisConnectionFactory factory) throws Exception {
        ExecutorService threads = Executors.newCachedThreadPool();
        AtomicBoolean isAwaited = new AtomicBoolean();
        CountDownLatch working = new CountDownLatch(JOBS);
        List<Future<?>> jobs = new ArrayList<>();
        DisposableBean scheduler = () -> {
            isAwaited.set(true);
            threads.shutdown();
            threads.awaitTermination(1, TimeUnit.MINUTES);
        };
        try (var context = new AnnotationConfigApplicationContext()) {
            context.registerBean("redis", RedisConnectionFactory.class, () -> factory);
            context.registerBean("locks", Lockfence.class, () -> SpringLockfence.create(factory));
            context.registerBean("scheduler", DisposableBean.class, () -> scheduler);
            context.refresh();
            for (int job = 0; job < JOBS; job++) {
                HeldLock lock = context.getBean(Lockfence.class).acquire("{a}job" + job);
                jobs.add(threads.submit(() -> {
                    try (lock) {
                        working.countDown();
                        while (!isAwaited.get()) {
                            lock.call("INCR", "{a}rows");
                        }
                        lock.write("{a}state", "done");
                    }
                }));
            }
            working.await();
        }
        for (Future<?> job : jobs) {
            job.get();
        }
        check(!((Lifecycle) factory).isRunning(), "the factory still runs");
    }

    static void check(boolean condition, String otherwise) {
        if (!condition) {
            throw new AssertionError(otherwise);
        }
    }

    static class WatchedFactory extends LettuceConnectionFactory {
        final List<RedisChannelHandler<?, ?>> connections = new CopyOnWriteArrayList<>();
        boolean wasInUseAtStop;

        WatchedFactory(RedisConfiguration servers) {
            super(servers);
        }

        @Override
        public void afterPropertiesSet() {
            super.afterPropertiesSet();
            getRequiredNativeClient().addListener(new RedisConnectionStateListener() {
                @Override
                public void onRedisConnected(RedisChannelHandler<?, ?> connection, SocketAddress address) {
                    connections.add(connection);
                }
            });
        }

        @Override
        public void stop() {
            wasInUseAtStop |= !connections.stream().allMatch(RedisChannelHandler::isClosed);
            super.stop();
        }
    }
}
