package lockfence.conformance;

import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.function.Supplier;

/** Requests that run in the background, each in a thread of its own. */
final class Operations {
    private final Map<Integer, Thread> threads = new HashMap<>();
    private final BlockingQueue<Map<String, Object>> replies = new LinkedBlockingQueue<>();

    void start(int number, Supplier<Map<String, Object>> request) {
        Thread thread = new Thread(() -> {
            Map<String, Object> reply = new HashMap<>(request.get());
            reply.put("number", number);
            replies.add(reply);
        });
        threads.put(number, thread);
        thread.start();
    }

    void cancel(int number) {
        threads.get(number).interrupt();
    }

    List<Map<String, Object>> takeEnded() {
        List<Map<String, Object>> ended = new ArrayList<>();
        replies.drainTo(ended);
        return ended;
    }
}
