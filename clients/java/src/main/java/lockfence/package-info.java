/**
 * Distributed locks with fencing tokens. Begin with {@link lockfence.LettuceLockfence}, {@link lockfence.JedisLockfence}
 * or {@link lockfence.SpringLockfence}. Each driver has its own entry class, so that you need only one of them.
 *
 * <p>A map of the source, from the top:
 *
 * <ul>
 *   <li>For other APIs: {@code FencedLock}, {@code LockfenceLockProvider}, {@code LockfenceLockRegistry}.
 *   <li>API: {@code Lockfence}, {@code LockOptions}, {@code HeldLock}, {@code Transaction}, {@code SqlFence}.
 *   <li>A lock's life: {@code Waiter} and {@code LocalQueues} take it, {@code Renewal} keeps it, {@code Release} gives it
 *       back. They share a {@code Session}.
 *   <li>Transport: {@code Driver}, with the classes whose names begin with Lettuce or Jedis.
 * </ul>
 */
package lockfence;
