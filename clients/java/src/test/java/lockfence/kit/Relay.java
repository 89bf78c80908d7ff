package lockfence.kit;

import static java.nio.charset.StandardCharsets.ISO_8859_1;

import java.io.BufferedInputStream;
import java.io.EOFException;
import java.io.IOException;
import java.io.InputStream;
import java.net.InetAddress;
import java.net.ServerSocket;
import java.net.Socket;
import java.util.List;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.regex.Pattern;

/** Passes whole requests to a server, one at a time for each connection, and replaces some replies with an error. */
public final class Relay implements AutoCloseable {
    private static final Pattern NO_SUCCESS = Pattern.compile("-|_|[$*]-1|:0\r");

    private final ServerSocket listener = new ServerSocket(0, 50, InetAddress.getLoopbackAddress());
    private final List<Socket> clients = new CopyOnWriteArrayList<>();
    private String text = "";
    private String replacement = "";
    private int remaining;
    private String refusedText;
    private String refusal;
    private int refusals;

    public Relay(Server server) throws IOException {
        Task.start(() -> {
            while (!listener.isClosed()) {
                Socket client = listener.accept();
                clients.add(client);
                Task.start(() -> serve(client, server));
            }
            return null;
        });
    }

    public int port() {
        return listener.getLocalPort();
    }

    /** The next requests with this text that succeed on the server get the error, up to this many. */
    public synchronized void replaceSuccess(String text, String error, int times) {
        this.text = text;
        this.replacement = "-" + error;
        this.remaining = times;
    }

    /** The next request with this text that succeeds on the server gets this status instead. */
    public synchronized void replaceSuccessWithStatus(String text, String status) {
        this.text = text;
        this.replacement = "+" + status;
        this.remaining = 1;
    }

    /** From now on, requests with this text get the error, and do not reach the server. */
    public synchronized void refuse(String text, String error) {
        refusedText = text;
        refusal = "-" + error + "\r\n";
    }

    public synchronized int refusals() {
        return refusals;
    }

    private Void serve(Socket client, Server server) throws IOException {
        try (client;
                Socket upstream = new Socket(InetAddress.getLoopbackAddress(), server.port())) {
            client.setTcpNoDelay(true);
            InputStream requests = new BufferedInputStream(client.getInputStream());
            InputStream replies = new BufferedInputStream(upstream.getInputStream());
            while (!listener.isClosed()) {
                String request = readValue(requests);
                String reply = refusalOf(request);
                if (reply == null) {
                    upstream.getOutputStream().write(request.getBytes(ISO_8859_1));
                    reply = replyTo(request, readValue(replies));
                }
                client.getOutputStream().write(reply.getBytes(ISO_8859_1));
            }
            return null;
        }
    }

    /** Null if the request may pass. */
    private synchronized String refusalOf(String request) {
        if (refusedText == null || !request.contains(refusedText)) {
            return null;
        }
        refusals++;
        return refusal;
    }

    private synchronized String replyTo(String request, String reply) {
        if (remaining == 0
                || !request.contains(text)
                || NO_SUCCESS.matcher(reply).lookingAt()) {
            return reply;
        }
        remaining--;
        return replacement + "\r\n";
    }

    /** One value of RESP2 or RESP3, with a character for each byte. */
    private static String readValue(InputStream input) throws IOException {
        String header = readLine(input);
        char type = header.charAt(0);
        if ("$=*~%".indexOf(type) < 0) {
            return header;
        }
        int size = Integer.parseInt(header.substring(1).strip());
        if (type == '$' || type == '=') {
            return size < 0 ? header : header + new String(input.readNBytes(size + 2), ISO_8859_1);
        }
        StringBuilder value = new StringBuilder(header);
        for (int item = 0; item < (type == '%' ? 2 * size : size); item++) {
            value.append(readValue(input));
        }
        return value.toString();
    }

    private static String readLine(InputStream input) throws IOException {
        StringBuilder line = new StringBuilder();
        for (int next = input.read(); next != '\n'; next = input.read()) {
            if (next < 0) {
                throw new EOFException();
            }
            line.append((char) next);
        }
        return line + "\n";
    }

    @Override
    public void close() throws IOException {
        listener.close();
        for (Socket client : clients) {
            client.close();
        }
    }
}
