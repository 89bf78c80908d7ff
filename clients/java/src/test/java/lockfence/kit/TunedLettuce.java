package lockfence.kit;

import static lockfence.kit.Checks.eventually;
import static org.junit.jupiter.api.Assertions.assertDoesNotThrow;

import io.lettuce.core.AbstractRedisClient;
import io.lettuce.core.ClientOptions;
import io.lettuce.core.RedisClient;
import io.lettuce.core.RedisFuture;
import io.lettuce.core.RedisURI;
import io.lettuce.core.TimeoutOptions;
import io.lettuce.core.api.StatefulConnection;
import io.lettuce.core.api.async.RedisStringAsyncCommands;
import io.lettuce.core.cluster.ClusterClientOptions;
import io.lettuce.core.cluster.RedisClusterClient;
import io.lettuce.core.codec.CompressionCodec;
import io.lettuce.core.codec.RedisCodec;
import io.lettuce.core.codec.StringCodec;
import io.lettuce.core.event.command.CommandListener;
import io.lettuce.core.event.command.CommandStartedEvent;
import io.lettuce.core.protocol.ProtocolVersion;
import io.lettuce.core.resource.ClientResources;
import io.lettuce.core.tracing.MicrometerTracing;
import io.micrometer.observation.ObservationRegistry;
import java.nio.ByteBuffer;
import java.time.Duration;
import java.util.concurrent.TimeUnit;
import java.util.function.Supplier;
import lockfence.LettuceLockfence;
import lockfence.Lockfence;
import lockfence.conformance.Clients;
import lockfence.kit.Tuned.Option;
import lockfence.kit.Tuned.Plain;
import lockfence.kit.Tuned.Program;

/** Builds the Lettuce client that a {@link Tuned} describes. */
record TunedLettuce(Tuned tuned) {
    Program start(int port) {
        RedisURI uri = tuned.topology().equals("sentinel")
                ? RedisURI.Builder.sentinel(Server.HOST, port, "main").build()
                : RedisURI.create(Server.HOST, port);
        if (tuned.topology().equals("cluster")) {
            RedisClusterClient client = tuned.spyIfWanted(RedisClusterClient.create(resources(), uri));
            client.setOptions(ClusterClientOptions.builder(options()).build());
            return programOf(client, LettuceLockfence.create(client), () -> {
                var connection = client.connect(codec());
                return plainOf(connection, connection.async());
            });
        }
        RedisClient client = tuned.spyIfWanted(RedisClient.create(resources(), uri));
        client.setOptions(options());
        return programOf(client, LettuceLockfence.create(client), () -> {
            var connection = client.connect(codec());
            return plainOf(connection, connection.async());
        });
    }

    /** Lettuce has no pool of connections that the library would use, so its pool is that of its threads. */
    private ClientResources resources() {
        var builder = ClientResources.builder();
        if (tuned.has(Option.POOL_OF_2)) {
            builder.ioThreadPoolSize(2).computationThreadPoolSize(2);
        }
        if (tuned.has(Option.TRACING)) {
            ObservationRegistry registry = ObservationRegistry.create();
            registry.observationConfig()
                    .observationHandler(context -> tuned.traced().incrementAndGet() > 0);
            builder.tracing(new MicrometerTracing(registry, "redis"));
        }
        return builder.build();
    }

    private ClientOptions options() {
        var builder = ClientOptions.builder();
        if (tuned.has(Option.RESP2)) {
            builder.protocolVersion(ProtocolVersion.RESP2);
        }
        if (tuned.has(Option.NO_TIMEOUT)) {
            builder.timeoutOptions(TimeoutOptions.create());
        }
        if (tuned.has(Option.TIMEOUT_500_MS)) {
            builder.timeoutOptions(TimeoutOptions.enabled(Duration.ofMillis(500)));
        }
        return builder.build();
    }

    private RedisCodec<String, String> codec() {
        if (tuned.has(Option.COMPRESSING_CODEC)) {
            return CompressionCodec.valueCompressor(StringCodec.UTF8, CompressionCodec.CompressionType.GZIP);
        }
        if (!tuned.has(Option.KEY_PREFIX)) {
            return StringCodec.UTF8;
        }
        RedisCodec<String, String> keys = new StringCodec() {
            @Override
            public ByteBuffer encodeKey(String key) {
                return super.encodeKey(Tuned.PREFIX + key);
            }
        };
        return RedisCodec.of(keys, StringCodec.UTF8);
    }

    private Program programOf(AbstractRedisClient client, Lockfence locks, Supplier<Plain> plain) {
        if (tuned.has(Option.DELAYING_HOOK) || tuned.has(Option.REFUSING_HOOK)) {
            client.addListener(new CommandListener() {
                @Override
                public void commandStarted(CommandStartedEvent event) {
                    tuned.intercept();
                }
            });
        }
        Runnable shutDown = () -> {
            client.shutdown();
            var unused = client.getResources().shutdown();
        };
        return new Program(new Clients(locks, shutDown), plain);
    }

    private Plain plainOf(StatefulConnection<?, ?> connection, RedisStringAsyncCommands<String, String> commands) {
        connection.setAutoFlushCommands(!tuned.has(Option.MANUAL_FLUSHING));
        return new Plain() {
            @Override
            public String set(String key, String value) {
                return await(commands.set(key, value));
            }

            @Override
            public String get(String key) {
                return await(commands.get(key));
            }

            @Override
            public long incr(String key) {
                return await(commands.incr(key));
            }

            /** In a cluster, a command is not ready to be flushed until its node has a connection. */
            private <T> T await(RedisFuture<T> reply) {
                assertDoesNotThrow(() -> eventually(() -> {
                    connection.flushCommands();
                    return reply.await(20, TimeUnit.MILLISECONDS);
                }));
                return reply.toCompletableFuture().join();
            }
        };
    }
}
