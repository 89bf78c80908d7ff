package lockfence;

import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.ConcurrentMap;
import java.util.concurrent.locks.ReentrantLock;

/** The local half of each {@link FencedLock}, by name. An entry exists while a thread holds the lock or waits for it. */
final class LocalLocks {
    private final ConcurrentMap<String, Entry> entries = new ConcurrentHashMap<>();

    static final class Entry {
        final ReentrantLock mutex = new ReentrantLock(true);
        /** Guarded by the mutex. */
        HeldLock held;

        private int users;
    }

    Entry use(String name) {
        return entries.compute(name, (key, found) -> {
            Entry entry = found == null ? new Entry() : found;
            entry.users++;
            return entry;
        });
    }

    void endUse(String name) {
        entries.computeIfPresent(name, (key, entry) -> --entry.users == 0 ? null : entry);
    }

    /** Null unless the current thread holds the lock. */
    Entry ownedByThisThread(String name) {
        Entry entry = entries.get(name);
        return entry != null && entry.mutex.isHeldByCurrentThread() ? entry : null;
    }
}
