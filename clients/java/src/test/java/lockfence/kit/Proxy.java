package lockfence.kit;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.IOException;
import java.net.InetAddress;
import java.net.ServerSocket;
import java.net.Socket;
import java.net.SocketException;
import java.time.Duration;
import java.util.Arrays;
import java.util.List;
import java.util.Objects;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.Future;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.concurrent.atomic.AtomicReference;
import java.util.stream.Stream;

/** Stands between clients and a server, and breaks or silences their connections. */
public final class Proxy implements AutoCloseable {
    private final ServerSocket listener = new ServerSocket(0, 50, InetAddress.getLoopbackAddress());
    private final List<Socket> sockets = new CopyOnWriteArrayList<>();
    private final AtomicReference<String> loseReplyOf = new AtomicReference<>();
    private final AtomicReference<String> swallow = new AtomicReference<>();
    private final AtomicReference<String> delay = new AtomicReference<>();
    private final CountDownLatch delayed = new CountDownLatch(1);
    private final CountDownLatch delayEnds = new CountDownLatch(1);
    private final CompletableFuture<Boolean> swallowedWasReset = new CompletableFuture<>();
    private final Duration roundTrip;
    private volatile Hold hold;
    private volatile Hold holdOfServer;
    private volatile int serverPort;
    private volatile List<Socket> silenced = List.of();
    private volatile boolean isDown;
    private volatile Duration timePerChunk = Duration.ZERO;

    private record Hold(String text, CountDownLatch end) {}

    public Proxy(Server server) throws IOException {
        this(server, Duration.ZERO);
    }

    public Proxy(Relay relay) throws IOException {
        this(relay.port(), Duration.ZERO);
    }

    /** What a client sends arrives later by a round trip, and so does its first byte by one more. */
    public Proxy(Server first, Duration roundTrip) throws IOException {
        this(first.port(), roundTrip);
    }

    private Proxy(int serverPort, Duration roundTrip) throws IOException {
        this.serverPort = serverPort;
        this.roundTrip = roundTrip;
        Task.start(() -> {
            while (!listener.isClosed()) {
                connect(listener.accept());
            }
            return null;
        });
    }

    public int port() {
        return listener.getLocalPort();
    }

    /** Both ends of each connection that is open now. */
    public List<Socket> openSockets() {
        return sockets.stream().filter(socket -> !socket.isClosed()).toList();
    }

    /** In each direction, a connection then carries at most 16 KiB in this time. */
    public void limitSpeed(Duration timePerChunk) {
        this.timePerChunk = timePerChunk;
    }

    /** New connections lead to this server. */
    public void moveTo(Server next) {
        serverPort = next.port();
    }

    /** The next request with this text runs, and its connection breaks in place of the reply. */
    public void loseReplyOf(String text) {
        loseReplyOf.set(text);
    }

    /** The next request with this text vanishes. The result says if the client then reset the connection. */
    public Future<Boolean> swallow(String text) {
        swallow.set(text);
        return swallowedWasReset;
    }

    /** Holds the next request with this text until {@link #endDelay}. The latch opens when it has arrived. */
    public CountDownLatch delay(String text) {
        delay.set(text);
        return delayed;
    }

    public void endDelay() {
        delayEnds.countDown();
    }

    /** A connection that carries a request with this text gets no more replies until the result is opened. */
    public CountDownLatch holdRepliesFrom(String text) {
        CountDownLatch end = new CountDownLatch(1);
        hold = new Hold(text, end);
        return end;
    }

    /** What the server sends is held from this text on, until the result is opened. */
    public CountDownLatch holdServerFrom(String text) {
        CountDownLatch end = new CountDownLatch(1);
        holdOfServer = new Hold(text, end);
        return end;
    }

    /** All further requests vanish on the connections that are open now. New connections work. */
    public void silenceOpenConnections() {
        silenced = List.copyOf(sockets);
    }

    /** While it is down, the proxy closes every connection. */
    public synchronized void setDown(boolean down) throws IOException {
        isDown = down;
        for (Socket socket : down ? sockets : List.<Socket>of()) {
            socket.close();
        }
    }

    private synchronized void connect(Socket client) throws IOException {
        if (isDown) {
            client.close();
            return;
        }
        Socket upstream = new Socket(InetAddress.getLoopbackAddress(), serverPort);
        client.setTcpNoDelay(true);
        upstream.setTcpNoDelay(true);
        sockets.addAll(List.of(client, upstream));
        AtomicBoolean losesReply = new AtomicBoolean();
        AtomicReference<CountDownLatch> repliesFlow = new AtomicReference<>(new CountDownLatch(0));
        Task.start(() -> {
            try (client;
                    upstream) {
                forwardRequests(client, upstream, losesReply, repliesFlow);
            }
            return null;
        });
        Task.start(() -> {
            try (client;
                    upstream) {
                for (byte[] data = read(upstream); data.length > 0 && !losesReply.get(); data = read(upstream)) {
                    Hold current = holdOfServer;
                    if (current != null && new String(data, UTF_8).contains(current.text)) {
                        current.end.await();
                    }
                    repliesFlow.get().await();
                    Thread.sleep(timePerChunk.toMillis());
                    client.getOutputStream().write(data);
                }
            }
            return null;
        });
    }

    private void forwardRequests(
            Socket client, Socket upstream, AtomicBoolean losesReply, AtomicReference<CountDownLatch> repliesFlow)
            throws IOException, InterruptedException {
        Thread.sleep(roundTrip.toMillis());
        for (byte[] data = read(client); data.length > 0; data = read(client)) {
            Thread.sleep(roundTrip.plus(timePerChunk).toMillis());
            if (silenced.contains(client)) {
                continue;
            }
            if (triggers(swallow, data)) {
                swallowedWasReset.complete(endsInReset(client));
                return;
            }
            if (triggers(delay, data)) {
                delayed.countDown();
                delayEnds.await();
            }
            Hold current = hold;
            if (current != null && new String(data, UTF_8).contains(current.text)) {
                repliesFlow.set(current.end);
            }
            losesReply.compareAndSet(false, triggers(loseReplyOf, data));
            upstream.getOutputStream().write(data);
        }
    }

    private static boolean endsInReset(Socket client) throws IOException {
        try {
            client.getInputStream().readAllBytes();
            return false;
        } catch (SocketException reset) {
            return true;
        }
    }

    private static boolean triggers(AtomicReference<String> trap, byte[] data) {
        String text = trap.get();
        return text != null && new String(data, UTF_8).contains(text) && trap.compareAndSet(text, null);
    }

    private static byte[] read(Socket socket) throws IOException {
        byte[] buffer = new byte[16_384];
        return Arrays.copyOf(buffer, Math.max(0, socket.getInputStream().read(buffer)));
    }

    @Override
    public void close() throws IOException {
        listener.close();
        endDelay();
        Stream.of(hold, holdOfServer).filter(Objects::nonNull).forEach(each -> each.end.countDown());
        setDown(true);
    }
}
