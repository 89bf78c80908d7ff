package lockfence;

import java.lang.reflect.InvocationTargetException;
import redis.clients.jedis.AbstractPipeline;
import redis.clients.jedis.UnifiedJedis;

/** Calls methods that differ between Jedis 6 and 8, so that one jar serves them all. */
final class JedisVersions {
    private JedisVersions() {}

    /** Its declared result has changed, so a compiled call would not link. */
    static AbstractPipeline pipelined(UnifiedJedis client) {
        try {
            return (AbstractPipeline) UnifiedJedis.class.getMethod("pipelined").invoke(client);
        } catch (InvocationTargetException failed) {
            throw failed.getCause() instanceof RuntimeException error ? error : new IllegalStateException(failed);
        } catch (ReflectiveOperationException missing) {
            throw new LinkageError("this version of Jedis is not supported", missing);
        }
    }

    /** Null if this kind of client lacks the method, or if it fails. */
    static Object invokeIfPresent(Object client, String method) {
        try {
            return client.getClass().getMethod(method).invoke(client);
        } catch (ReflectiveOperationException missing) {
            return null;
        }
    }
}
