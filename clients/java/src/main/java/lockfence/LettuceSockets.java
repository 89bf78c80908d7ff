package lockfence;

import io.lettuce.core.AbstractRedisClient;
import io.lettuce.core.protocol.CommandHandler;
import io.lettuce.core.protocol.CommandWrapper;
import io.netty.channel.Channel;
import io.netty.channel.ChannelOption;
import io.netty.channel.group.ChannelGroup;
import java.lang.System.Logger.Level;
import java.lang.reflect.Field;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.CompletableFuture;

/**
 * Resets the socket of a command that got no reply. After a normal close, the kernel would still deliver the command when
 * a partition ends. Lettuce shows its sockets only to subclasses of its client, so this needs reflection.
 */
final class LettuceSockets {
    private static final Field CHANNELS = findChannels();

    private LettuceSockets() {}

    static CompletableFuture<Void> reset(AbstractRedisClient client, LettuceCommand command) {
        List<CompletableFuture<Void>> searches = new ArrayList<>();
        for (Channel channel : channelsOf(client)) {
            if (!channel.eventLoop().isShuttingDown()) {
                searches.add(CompletableFuture.runAsync(() -> resetIfWaiting(channel, command), channel.eventLoop()));
            }
        }
        return CompletableFuture.allOf(searches.toArray(CompletableFuture<?>[]::new));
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

    private static Iterable<Channel> channelsOf(AbstractRedisClient client) {
        try {
            return CHANNELS != null && CHANNELS.get(client) instanceof ChannelGroup group ? group : List.of();
        } catch (IllegalAccessException impossible) {
            throw new IllegalStateException("the field has been made accessible", impossible);
        }
    }

    private static Field findChannels() {
        try {
            Field field = AbstractRedisClient.class.getDeclaredField("channels");
            field.setAccessible(true);
            return field;
        } catch (NoSuchFieldException | RuntimeException hidden) {
            Background.LOG.log(
                    Level.WARNING, "cannot reset Lettuce's sockets, so a request that timed out may still run later", hidden);
            return null;
        }
    }
}
