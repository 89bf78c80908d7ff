package lockfence;

import io.lettuce.core.codec.ByteArrayCodec;
import io.lettuce.core.output.CommandOutput;
import java.nio.ByteBuffer;
import java.util.ArrayDeque;
import java.util.ArrayList;
import java.util.Deque;
import java.util.List;
import java.util.concurrent.CompletableFuture;

/** Accepts a reply of any type. Each of Lettuce's own outputs accepts only some. */
final class LettuceReply extends CommandOutput<byte[], byte[], Object> {
    private record OpenList(List<Object> items, int size) {}

    /** Completes when the reply has been read, unless it is a redirection. */
    final CompletableFuture<Void> whole = new CompletableFuture<>();

    private final Form form;
    private final Deque<OpenList> open = new ArrayDeque<>();
    private volatile boolean isRedirected;

    LettuceReply(Form form) {
        super(ByteArrayCodec.INSTANCE, null);
        this.form = form;
    }

    /** What a tracer sees. */
    @Override
    public Object get() {
        return form.usualReply(output);
    }

    Object asReceived() {
        return output;
    }

    /** Whether a node has sent the command elsewhere without running it, since the last call. */
    boolean takeRedirection() {
        boolean result = isRedirected;
        isRedirected = false;
        return result;
    }

    @Override
    public void setError(ByteBuffer text) {
        super.setError(text);
        isRedirected = error.startsWith("MOVED ") || error.startsWith("ASK ");
        if (!isRedirected) {
            whole.complete(null);
        }
    }

    @Override
    public void set(ByteBuffer bytes) {
        add(bytes == null ? null : Replies.decode(codec.decodeValue(bytes)));
    }

    @Override
    public void set(long integer) {
        add(integer);
    }

    @Override
    public void set(double number) {
        add(number);
    }

    @Override
    public void set(boolean value) {
        add(value);
    }

    @Override
    public void multi(int count) {
        if (count > 0) {
            open.push(new OpenList(new ArrayList<>(count), count));
        } else {
            add(count == 0 ? List.of() : null);
        }
    }

    private void add(Object value) {
        OpenList list = open.peek();
        if (list == null) {
            output = value;
            whole.complete(null);
            return;
        }
        list.items.add(value);
        if (list.items.size() == list.size) {
            add(open.pop().items);
        }
    }
}
