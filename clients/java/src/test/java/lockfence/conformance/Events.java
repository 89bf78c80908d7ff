package lockfence.conformance;

import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.function.Consumer;
import lockfence.LockEvent;

/** An observer that collects its events for the request {@code events}. */
final class Events implements Consumer<LockEvent> {
    private final List<Map<String, Object>> collected = new ArrayList<>();

    @Override
    public synchronized void accept(LockEvent event) {
        Map<String, Object> fields = new HashMap<>();
        fields.put("phase", event.phase().label());
        fields.put("names", event.names());
        fields.put("duration", event.duration().toNanos() / 1e6);
        fields.put("outcome", event.outcome().label());
        fields.put("error", event.error().map(Throwable::toString).orElse(null));
        collected.add(fields);
    }

    synchronized List<Map<String, Object>> take() {
        List<Map<String, Object>> taken = List.copyOf(collected);
        collected.clear();
        return taken;
    }
}
