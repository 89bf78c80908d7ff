package lockfence;

import io.lettuce.core.AbstractRedisClient;
import io.lettuce.core.RedisClient;
import io.lettuce.core.RedisURI;
import io.lettuce.core.protocol.CommandHandler;
import io.lettuce.core.protocol.CommandWrapper;
import io.netty.channel.Channel;
import io.netty.channel.ChannelOption;
import io.netty.channel.group.ChannelGroup;
import java.lang.System.Logger.Level;
import java.lang.reflect.Field;
import java.util.Optional;
import java.util.concurrent.CompletableFuture;

/** What Lettuce's client shows only to reflection: its sockets and its URI. Without them, locks still work. */
final class LettuceInternals {
    private static final Optional<Field> CHANNELS =
            find(AbstractRedisClient.class, "channels", "a request that timed out may still run later");
    private static final Optional<Field> URI =
            find(RedisClient.class, "redisURI", "a Sentinel failover is noticed only when a connection breaks");

    private LettuceInternals() {}

    static Optional<RedisURI> uriOf(RedisClient client) {
        return read(URI, client, RedisURI.class);
    }

    /** An application can give Lettuce threads with any name. */
    static boolean servesSocketOnThisThread(AbstractRedisClient client) {
        return read(CHANNELS, client, ChannelGroup.class).stream()
                .flatMap(ChannelGroup::stream)
                .anyMatch(channel -> channel.eventLoop().inEventLoop());
    }

    /** After a normal close, the kernel would still deliver the command when a partition ends. */
    static CompletableFuture<Void> resetSocketOf(LettuceCommand command, AbstractRedisClient client) {
        return CompletableFuture.allOf(read(CHANNELS, client, ChannelGroup.class).stream()
                .flatMap(ChannelGroup::stream)
                .filter(channel -> !channel.eventLoop().isShuttingDown())
                .map(channel -> CompletableFuture.runAsync(() -> resetIfWaiting(channel, command), channel.eventLoop()))
                .toArray(CompletableFuture<?>[]::new));
    }

    private static void resetIfWaiting(Channel channel, LettuceCommand command) {
        CommandHandler handler = channel.pipeline().get(CommandHandler.class);
        if (handler != null
                && channel.isOpen()
                && handler.getStack().stream().anyMatch(sent -> CommandWrapper.unwrap(sent) == command.getDelegate())) {
            channel.config().setOption(ChannelOption.SO_LINGER, 0);
            var unused = channel.close();
        }
    }

    private static <T> Optional<T> read(Optional<Field> field, Object client, Class<T> type) {
        try {
            Object value = field.isPresent() ? field.get().get(client) : null;
            return Optional.ofNullable(value).filter(type::isInstance).map(type::cast);
        } catch (IllegalAccessException impossible) {
            throw new IllegalStateException("the field has been made accessible", impossible);
        }
    }

    private static Optional<Field> find(Class<?> type, String name, String otherwise) {
        try {
            Field field = type.getDeclaredField(name);
            field.setAccessible(true);
            return Optional.of(field);
        } catch (NoSuchFieldException | RuntimeException hidden) {
            Log.add(Level.WARNING, "cannot read Lettuce's field " + name + ", so " + otherwise, hidden);
            Log.flush();
            return Optional.empty();
        }
    }
}
