package lockfence;

import io.lettuce.core.AbstractRedisClient;
import io.lettuce.core.RedisClient;
import io.lettuce.core.RedisURI;
import io.lettuce.core.protocol.CommandHandler;
import io.lettuce.core.protocol.CommandWrapper;
import io.lettuce.core.protocol.RedisCommand;
import io.netty.channel.Channel;
import io.netty.channel.ChannelHandlerContext;
import io.netty.channel.ChannelInboundHandlerAdapter;
import io.netty.channel.ChannelOption;
import io.netty.channel.group.ChannelGroup;
import java.lang.System.Logger.Level;
import java.lang.reflect.Field;
import java.util.Optional;
import java.util.concurrent.CompletableFuture;
import java.util.function.Consumer;
import java.util.stream.Stream;

/** What Lettuce's client shows only to reflection: its sockets and its URI. Without them, locks still work. */
final class LettuceInternals {
    private static final Optional<Field> CHANNELS = find(
            AbstractRedisClient.class,
            "channels",
            "a large reply can time out, and a request that timed out may still run later");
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
        return onEachSocket(client, channel -> {
            if (isAwaiting(channel, command)) {
                channel.config().setOption(ChannelOption.SO_LINGER, 0);
                var unused = channel.close();
            }
        });
    }

    /** Calls {@code onProgress} for each part of the command's reply. Lettuce shows a value only when it is whole. */
    static void watchReplyOf(LettuceCommand command, AbstractRedisClient client, Runnable onProgress) {
        var unused = onEachSocket(client, channel -> {
            if (isAwaiting(channel, command)) {
                channel.pipeline().addFirst(new ReplyWatcher(command, onProgress));
            }
        });
    }

    private static final class ReplyWatcher extends ChannelInboundHandlerAdapter {
        private final LettuceCommand command;
        private final Runnable onProgress;

        ReplyWatcher(LettuceCommand command, Runnable onProgress) {
            this.command = command;
            this.onProgress = onProgress;
        }

        @Override
        public void channelRead(ChannelHandlerContext context, Object bytes) {
            if (unanswered(context.channel()).limit(1).anyMatch(next -> isSame(next, command))) {
                onProgress.run();
            }
            context.fireChannelRead(bytes);
            if (command.reply.isDone() && !context.isRemoved()) {
                context.pipeline().remove(this);
            }
        }
    }

    private static CompletableFuture<Void> onEachSocket(AbstractRedisClient client, Consumer<Channel> action) {
        return CompletableFuture.allOf(read(CHANNELS, client, ChannelGroup.class).stream()
                .flatMap(ChannelGroup::stream)
                .filter(channel -> !channel.eventLoop().isShuttingDown())
                .map(channel -> CompletableFuture.runAsync(() -> action.accept(channel), channel.eventLoop()))
                .toArray(CompletableFuture<?>[]::new));
    }

    private static boolean isAwaiting(Channel channel, LettuceCommand command) {
        return channel.isOpen() && unanswered(channel).anyMatch(sent -> isSame(sent, command));
    }

    /** In the order of their replies. Only the channel's event loop may call this. */
    private static Stream<RedisCommand<?, ?, ?>> unanswered(Channel channel) {
        CommandHandler handler = channel.pipeline().get(CommandHandler.class);
        return handler == null ? Stream.empty() : handler.getStack().stream();
    }

    private static boolean isSame(RedisCommand<?, ?, ?> sent, LettuceCommand command) {
        return CommandWrapper.unwrap(sent) == command.getDelegate();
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
