package lockfence;

import static java.nio.charset.StandardCharsets.US_ASCII;

import io.lettuce.core.RedisCommandExecutionException;
import io.lettuce.core.RedisCommandTimeoutException;
import io.lettuce.core.codec.ByteArrayCodec;
import io.lettuce.core.protocol.AsyncCommand;
import io.lettuce.core.protocol.Command;
import io.lettuce.core.protocol.CommandArgs;
import io.lettuce.core.protocol.ProtocolKeyword;
import io.netty.buffer.ByteBuf;
import java.io.IOException;
import java.util.Optional;
import java.util.concurrent.CompletableFuture;

/**
 * A command that runs at most once, and not after we gave it up. Lettuce sends unanswered commands again after it
 * reconnects, and in a cluster even cancelled ones. It then gets a PING to send.
 *
 * <p>Only the server sees the command's {@link Form}. A tracer sees the request and its usual reply.
 */
final class LettuceCommand extends AsyncCommand<byte[], byte[], Object> {
    private static final byte[] PING = "*1\r\n$4\r\nPING\r\n".getBytes(US_ASCII);
    private static final String NO_URI = " Spring's static master/replica setup has no URI either:"
            + " use LettuceLockfence.create(RedisClient.create(uriOfThePrimary))";

    /** Fails with a {@link LockfenceException}. */
    final CompletableFuture<Object> reply = new CompletableFuture<>();

    private final Request forServer;
    private final boolean isPlain;

    /** Null until it is sent. */
    private volatile Deadline sentAt;

    private boolean isHeldBack;

    private record Keyword(String word) implements ProtocolKeyword {
        @Override
        public byte[] getBytes() {
            return word.getBytes(US_ASCII);
        }

        /** Lettuce before 6.5 calls this. */
        @SuppressWarnings("deprecation")
        @Override
        public String name() {
            return word;
        }

        @Override
        public String toString() {
            return word;
        }
    }

    LettuceCommand(Request request) {
        this(request, Form.PLAIN);
    }

    LettuceCommand(Request request, Form form) {
        super(new Command<>(new Keyword(request.command()), new LettuceReply(form), argumentsOf(request)));
        this.forServer = form.of(request);
        this.isPlain = form == Form.PLAIN;
    }

    private static CommandArgs<byte[], byte[]> argumentsOf(Request request) {
        CommandArgs<byte[], byte[]> arguments = new CommandArgs<>(ByteArrayCodec.INSTANCE);
        for (int index = 0; index < request.arguments().size(); index++) {
            if (index == request.keyIndex()) {
                arguments.addKey(request.key());
            } else {
                arguments.add(request.arguments().get(index));
            }
        }
        return arguments;
    }

    /** The first time, if a cluster has redirected it. */
    Optional<Deadline> sentAt() {
        return Optional.ofNullable(sentAt);
    }

    /** Says whether the command has been sent already. It may then still be on its way. */
    synchronized boolean holdBack() {
        isHeldBack = true;
        return sentAt != null;
    }

    void giveUp(Throwable cause) {
        reply.completeExceptionally(
                holdBack() ? UnavailableException.unanswered(cause) : UnavailableException.unsent(cause));
    }

    @Override
    public void encode(ByteBuf buffer) {
        if (!maySend()) {
            buffer.writeBytes(PING);
            giveUp(new IOException("the connection broke"));
        } else if (isPlain) {
            super.encode(buffer);
        } else {
            new Command<>(getType(), getOutput(), argumentsOf(forServer)).encode(buffer);
        }
    }

    private synchronized boolean maySend() {
        boolean isFirstRun = ((LettuceReply) getOutput()).takeRedirection() || sentAt == null;
        if (isHeldBack || !isFirstRun) {
            return false;
        }
        if (sentAt == null) {
            sentAt = Deadline.now();
        }
        return true;
    }

    @Override
    protected void completeResult() {
        takeReply();
        complete(null);
    }

    private void takeReply() {
        if (getOutput().hasError()) {
            reply.completeExceptionally(ServerErrors.toException(getError(), forServer));
        } else {
            reply.complete(((LettuceReply) getOutput()).asReceived());
        }
    }

    @Override
    public boolean completeExceptionally(Throwable failure) {
        if (failure instanceof RedisCommandTimeoutException) {
            // The library has its own timeout. A tracer or a cluster drops the result, but the output still gets it.
            var unused = ((LettuceReply) getOutput()).whole.thenRun(this::takeReply);
            return false;
        }
        fail(failure);
        return super.completeExceptionally(failure);
    }

    @Override
    public boolean cancel(boolean mayInterruptIfRunning) {
        giveUp(new IOException("the connection was closed"));
        return super.cancel(mayInterruptIfRunning);
    }

    void fail(Throwable failure) {
        if (!holdBack()) {
            explainRefusal(failure).ifPresent(reply::completeExceptionally);
        }
        giveUp(failure);
    }

    /** A wrong password or certificate, or a client without a URI, is no outage: waiting would not help. */
    private static Optional<LockfenceException> explainRefusal(Throwable failure) {
        if (failure instanceof IllegalStateException) {
            String advice = failure.toString().contains("RedisURI") ? NO_URI : "";
            return Optional.of(new LockfenceException("cannot use the client: " + failure + advice, failure));
        }
        return Causes.findAtAnyNode(failure, RedisCommandExecutionException.class)
                .map(error -> ServerErrors.toException(error.getMessage()))
                .or(() -> Causes.refusedCertificate(failure));
    }
}
