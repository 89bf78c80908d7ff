package lockfence;

import java.lang.reflect.Field;
import java.lang.reflect.Method;
import java.util.Collections;
import java.util.List;
import java.util.Set;
import java.util.WeakHashMap;
import org.apache.commons.pool2.impl.GenericObjectPool;
import redis.clients.jedis.util.Pool;

/**
 * After a failover, Jedis closes the former primary's pool, which interrupts its waiters once. A thread that was just
 * about to wait misses that interrupt, and by default waits forever. This class repeats the interrupt.
 */
final class JedisClosedPools {
    /** A closed pool stays here for as long as a thread is inside it. */
    private final Set<Pool<?>> watched = Collections.newSetFromMap(new WeakHashMap<>());

    private boolean hasWarned;

    synchronized void watch(List<Pool<?>> pools) {
        watched.addAll(pools);
    }

    synchronized void wakeWaiters() {
        for (Pool<?> pool : watched) {
            if (pool.isClosed() && pool.getNumWaiters() > 0) {
                interruptWaiters(pool);
            }
        }
    }

    /** The pool has no public method for this: a second {@code close} does nothing. */
    private void interruptWaiters(Pool<?> pool) {
        try {
            Field queue = GenericObjectPool.class.getDeclaredField("idleObjects");
            Method interrupt = findInterrupt(queue.getType());
            queue.setAccessible(true);
            interrupt.setAccessible(true);
            interrupt.invoke(queue.get(pool));
        } catch (ReflectiveOperationException | RuntimeException hidden) {
            if (!hasWarned) {
                hasWarned = true;
                Log.warn("cannot wake the threads that wait in a closed Jedis pool; set the pool's maxWait: " + hidden);
            }
        }
    }

    private static Method findInterrupt(Class<?> queue) throws NoSuchMethodException {
        try {
            return queue.getDeclaredMethod("interruptTakeWaiters");
        } catch (NoSuchMethodException misspelledInOlderVersions) {
            return queue.getDeclaredMethod("interuptTakeWaiters");
        }
    }
}
