package lockfence;

import java.io.Closeable;
import java.io.IOException;
import java.io.UncheckedIOException;
import java.lang.System.Logger.Level;
import java.lang.reflect.Constructor;
import java.lang.reflect.Field;
import java.lang.reflect.InvocationTargetException;
import java.lang.reflect.Method;
import java.util.List;
import java.util.Optional;
import redis.clients.jedis.CommandArguments;
import redis.clients.jedis.Connection;
import redis.clients.jedis.Jedis;
import redis.clients.jedis.Pipeline;
import redis.clients.jedis.Response;
import redis.clients.jedis.UnifiedJedis;
import redis.clients.jedis.commands.ProtocolCommand;
import redis.clients.jedis.executors.ClusterCommandExecutor;
import redis.clients.jedis.providers.ClusterConnectionProvider;
import redis.clients.jedis.providers.ConnectionProvider;
import redis.clients.jedis.providers.PooledConnectionProvider;
import redis.clients.jedis.providers.SentineledConnectionProvider;
import redis.clients.jedis.util.Pool;

/** What differs between Jedis 5 and 8, and what its client shows only to reflection. Without the fields, locks still work. */
final class JedisInternals {
    private static final int DEFAULT_ATTEMPTS = 5;
    private static final Optional<Field> PROVIDER =
            find(UnifiedJedis.class, "provider", "the library may be slow to find a new primary");
    private static final Optional<Field> EXECUTOR =
            find(UnifiedJedis.class, "executor", "a cluster's retries can delay renewals");
    private static final Optional<Field> ATTEMPTS =
            find(ClusterCommandExecutor.class, "maxAttempts", "a cluster's raised maxAttempts does not apply to locks");
    private static final Optional<Field> SENTINELS_POOL =
            find(SentineledConnectionProvider.class, "pool", "connections to a former primary may stay in use");
    private static final Optional<Field> LENDING_POOL =
            find(Jedis.class, "dataSource", "dead connections of a JedisPool can delay renewals");
    private static final Optional<Field> PIPELINES_CONNECTION =
            find(Pipeline.class, "connection", "a failed write keeps its connection before Jedis 5.1.4");
    /** Before Jedis 8, a cluster's client accepts only arguments of this class. Other clients accept them too. */
    private static final Optional<Constructor<?>> CLUSTER_ARGUMENTS = findClusterArguments();

    /** Its declared result has changed, so a compiled call would not link. */
    private static final Method PIPELINED = reflect(() -> UnifiedJedis.class.getMethod("pipelined"));

    private static final Method SEND =
            reflect(() -> PIPELINED.getReturnType().getMethod("sendCommand", CommandArguments.class));

    private interface Reflection<T> {
        T run() throws ReflectiveOperationException;
    }

    private JedisInternals() {}

    static CommandArguments newArguments(ProtocolCommand command) {
        return CLUSTER_ARGUMENTS
                .map(constructor -> (CommandArguments) reflect(() -> constructor.newInstance(command)))
                .orElseGet(() -> new CommandArguments(command));
    }

    static Response<?> sendInPipeline(UnifiedJedis client, CommandArguments arguments) {
        Closeable pipeline = (Closeable) reflect(() -> PIPELINED.invoke(client));
        try (pipeline) {
            return (Response<?>) reflect(() -> SEND.invoke(pipeline, arguments));
        } catch (IOException impossible) {
            throw new UncheckedIOException(impossible);
        } catch (RuntimeException failure) {
            closeBrokenConnection(pipeline, failure);
            throw failure;
        }
    }

    /** Before Jedis 5.1.4, a pipeline whose reply fails leaves its socket open, and keeps its place in the pool. */
    private static void closeBrokenConnection(Closeable pipeline, RuntimeException failure) {
        if (pipeline instanceof Pipeline
                && read(PIPELINES_CONNECTION, pipeline).orElse(null) instanceof Connection connection
                && connection.isBroken()) {
            try {
                connection.close();
            } catch (RuntimeException noReplacement) {
                failure.addSuppressed(noReplacement);
            }
        }
    }

    /** Spring's factory does not show its pool. */
    static Optional<Object> poolOf(Jedis borrowed) {
        return read(LENDING_POOL, borrowed);
    }

    static Optional<Object> poolOf(SentineledConnectionProvider sentinels) {
        return read(SENTINELS_POOL, sentinels);
    }

    static boolean isUsersSubclass(UnifiedJedis client) {
        return !client.getClass().getPackageName().equals(UnifiedJedis.class.getPackageName());
    }

    /** Empty for a proxy of a client. */
    static Optional<ConnectionProvider> providerOf(UnifiedJedis client) {
        return read(PROVIDER, client).map(ConnectionProvider.class::cast);
    }

    /** Whether the client's commands pass Jedis's own retries for a cluster, and no subclass or executor of the user. */
    static boolean isPlainCluster(UnifiedJedis client) {
        return !isUsersSubclass(client)
                && read(EXECUTOR, client)
                        .filter(executor -> executor.getClass() == ClusterCommandExecutor.class)
                        .isPresent();
    }

    /** Whether a plain cluster's client has more attempts than the default, for example to outlast a failover. */
    static boolean hasMoreAttempts(UnifiedJedis client) {
        return read(EXECUTOR, client)
                .flatMap(executor -> read(ATTEMPTS, executor))
                .filter(attempts -> (Integer) attempts > DEFAULT_ATTEMPTS)
                .isPresent();
    }

    /** A cluster's client has one for each node. */
    static List<Pool<?>> poolsOf(UnifiedJedis client) {
        ConnectionProvider provider = providerOf(client).orElse(null);
        if (provider instanceof ClusterConnectionProvider cluster) {
            return List.copyOf(cluster.getNodes().values());
        }
        Object found = provider instanceof SentineledConnectionProvider sentinels
                ? poolOf(sentinels).orElse(null)
                : invokeIfPresent(provider instanceof PooledConnectionProvider ? provider : client, "getPool");
        return found instanceof Pool<?> pool ? List.of(pool) : List.of();
    }

    /** Null if this kind of client lacks the method, or if it fails. */
    static Object invokeIfPresent(Object client, String method) {
        try {
            return client.getClass().getMethod(method).invoke(client);
        } catch (ReflectiveOperationException missing) {
            return null;
        }
    }

    private static Optional<Object> read(Optional<Field> field, Object owner) {
        return field.map(found -> reflect(() -> found.get(owner)));
    }

    private static <T> T reflect(Reflection<T> reflection) {
        try {
            return reflection.run();
        } catch (InvocationTargetException failed) {
            throw failed.getCause() instanceof RuntimeException error ? error : new IllegalStateException(failed);
        } catch (ReflectiveOperationException missing) {
            throw new LinkageError("this version of Jedis is not supported", missing);
        }
    }

    private static Optional<Field> find(Class<?> type, String name, String otherwise) {
        try {
            Field field = type.getDeclaredField(name);
            field.setAccessible(true);
            return Optional.of(field);
        } catch (NoSuchFieldException | RuntimeException hidden) {
            Log.add(Level.WARNING, "cannot read Jedis's field " + name + ", so " + otherwise, hidden);
            Log.flush();
            return Optional.empty();
        }
    }

    private static Optional<Constructor<?>> findClusterArguments() {
        try {
            return Optional.of(
                    Class.forName("redis.clients.jedis.ClusterCommandArguments").getConstructor(ProtocolCommand.class));
        } catch (ReflectiveOperationException removed) {
            return Optional.empty();
        }
    }
}
