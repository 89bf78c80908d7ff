package lockfence;

import io.lettuce.core.CommandListenerWriter;
import io.lettuce.core.StatefulRedisConnectionImpl;
import io.lettuce.core.api.StatefulConnection;
import java.time.Duration;

/** What is known of the shared connection to one primary: whether it defers, and how far its replies have come. */
final class LettucePrimary {
    final Deferral deferral;

    private volatile StatefulConnection<?, ?> connection;
    private volatile boolean hasListener;
    /** Null before the first reply. */
    private volatile Reply latest;

    private record Reply(Deadline sent, Deadline arrived) {}

    LettucePrimary(Deferral deferral) {
        this.deferral = deferral;
    }

    /** Each request names its connection, which the pool may have replaced. */
    void isReachedBy(StatefulConnection<?, ?> current) {
        if (current.equals(connection)) {
            return;
        }
        // A CommandListener would take a deferred reply for a success, before the replicas have the change.
        hasListener = current instanceof StatefulRedisConnectionImpl<?, ?> toOneServer
                && toOneServer.getChannelWriter() instanceof CommandListenerWriter;
        deferral.setAllowed(current instanceof StatefulRedisConnectionImpl && !hasListener);
        connection = current;
    }

    boolean acceptsBatches() {
        return !hasListener;
    }

    /** Notes the command's reply, which gives the commands behind it more time. */
    void watch(LettuceCommand command) {
        var unused = command.reply.whenComplete((reply, failure) -> {
            if (!UnavailableException.isOfConnection(failure)) {
                noteProgress(command);
            }
        });
    }

    /** A part of a large reply gives its own command more time too. */
    void noteProgress(LettuceCommand command) {
        command.sentAt().ifPresent(sent -> latest = new Reply(sent, Deadline.now()));
    }

    /**
     * How much longer an unanswered command may take. Its time runs from the latest reply to a command ahead of it.
     * Replies to later commands do not count: they show that a cluster has redirected this one.
     */
    Duration timeLeft(LettuceCommand command, Duration timeout) {
        Reply reply = latest;
        boolean isBehind = reply != null
                && command.sentAt().filter(sent -> !sent.isBefore(reply.sent)).isPresent();
        return isBehind ? Duration.ofNanos(reply.arrived.plus(timeout).nanosLeft()) : Duration.ZERO;
    }
}
