package lockfence.kit;

import static org.junit.jupiter.api.Assumptions.assumeTrue;

import java.lang.reflect.Field;
import java.util.Set;
import lockfence.JedisLockfence;
import lockfence.conformance.Clients;
import lockfence.conformance.JedisClients;
import lockfence.kit.Tuned.Option;
import lockfence.kit.Tuned.Plain;
import lockfence.kit.Tuned.Program;
import redis.clients.jedis.CommandKeyArgumentPreProcessor;
import redis.clients.jedis.CommandObject;
import redis.clients.jedis.ConnectionPoolConfig;
import redis.clients.jedis.DefaultJedisClientConfig;
import redis.clients.jedis.HostAndPort;
import redis.clients.jedis.JedisClientConfig;
import redis.clients.jedis.RedisProtocol;
import redis.clients.jedis.UnifiedJedis;
import redis.clients.jedis.builders.AbstractClientBuilder;
import redis.clients.jedis.csc.Cache;
import redis.clients.jedis.csc.DefaultCache;
import redis.clients.jedis.executors.CommandExecutor;
import redis.clients.jedis.providers.ConnectionProvider;
import redis.clients.jedis.util.PrefixedKeyArgumentPreProcessor;

/** Builds the Jedis client that a {@link Tuned} describes. */
record TunedJedis(Tuned tuned) {
    private static final Set<Option> NEED_A_BUILDER =
            Set.of(Option.CACHE, Option.KEY_PREFIX, Option.TRACING, Option.DELAYING_HOOK);

    static boolean supports(Option option) {
        return JedisClients.HAS_BUILDERS || !NEED_A_BUILDER.contains(option);
    }

    Program start(int port) {
        assumeTrue(tuned.options().stream().allMatch(TunedJedis::supports), "this Jedis is too old for the option");
        HostAndPort address = new HostAndPort(Server.HOST, port);
        UnifiedJedis client = tuned.spyIfWanted(
                JedisClients.HAS_BUILDERS
                        ? build(address)
                        : JedisClients.create(tuned.topology(), Set.of(address), config(), pool()));
        return new Program(new Clients(JedisLockfence.create(client), client::close), () -> plainOf(client));
    }

    private UnifiedJedis build(HostAndPort address) {
        boolean hasOwnExecutor = tuned.has(Option.TRACING) || tuned.has(Option.DELAYING_HOOK);
        return hasOwnExecutor ? traced(builder(address)) : builder(address).build();
    }

    private ConnectionPoolConfig pool() {
        ConnectionPoolConfig pool = new ConnectionPoolConfig();
        if (tuned.has(Option.POOL_OF_1) || tuned.has(Option.POOL_OF_2)) {
            pool.setMaxTotal(tuned.has(Option.POOL_OF_1) ? 1 : 2);
        }
        return pool;
    }

    @SuppressWarnings("deprecation") // programs still set keyPreProcessor on the builder
    private AbstractClientBuilder<?, ? extends UnifiedJedis> builder(HostAndPort address) {
        var builder = JedisClients.Builders.of(tuned.topology(), Set.of(address));
        builder.clientConfig(config());
        builder.poolConfig(pool());
        if (tuned.has(Option.KEY_PREFIX)) {
            builder.keyPreProcessor(NewerParts.prefix());
        }
        if (tuned.has(Option.CACHE)) {
            builder.cache(NewerParts.cache());
        }
        return builder;
    }

    /** A class of its own, because it cannot be loaded with an old Jedis. */
    private static final class NewerParts {
        static CommandKeyArgumentPreProcessor prefix() {
            return new PrefixedKeyArgumentPreProcessor(Tuned.PREFIX);
        }

        static Cache cache() {
            return new DefaultCache(100) {
                @Override
                public boolean compatibilityMode() {
                    return true; // for servers before 7.4
                }
            };
        }
    }

    private JedisClientConfig config() {
        var config = DefaultJedisClientConfig.builder();
        if (tuned.has(Option.RESP2)) {
            config.protocol(RedisProtocol.RESP2);
        }
        if (tuned.has(Option.CACHE)) {
            config.resp3();
        }
        if (tuned.has(Option.NO_TIMEOUT)) {
            config.socketTimeoutMillis(0);
        }
        if (tuned.has(Option.TIMEOUT_500_MS)) {
            config.socketTimeoutMillis(500);
        }
        return config.build();
    }

    private static Plain plainOf(UnifiedJedis client) {
        return new Plain() {
            @Override
            public String set(String key, String value) {
                return client.set(key, value);
            }

            @Override
            public String get(String key) {
                return client.get(key);
            }

            @Override
            public long incr(String key) {
                return client.incr(key);
            }
        };
    }

    /** The client's executor reads each command's arguments, as a tracer does. */
    private UnifiedJedis traced(AbstractClientBuilder<?, ? extends UnifiedJedis> builder) {
        UnifiedJedis inner = builder.build();
        CommandExecutor tracer = new CommandExecutor() {
            @Override
            public <T> T executeCommand(CommandObject<T> command) {
                command.getArguments().forEach(argument -> tuned.traced().addAndGet(argument.getRaw().length));
                tuned.intercept();
                return inner.executeCommand(command);
            }

            @Override
            public void close() {
                inner.close();
            }
        };
        try {
            Field provider = UnifiedJedis.class.getDeclaredField("provider");
            provider.setAccessible(true);
            return builder.connectionProvider((ConnectionProvider) provider.get(inner))
                    .commandExecutor(tracer)
                    .build();
        } catch (ReflectiveOperationException hidden) {
            throw new LinkageError("the test cannot wrap this version of Jedis", hidden);
        }
    }
}
