/**
 * Distributed locks with fencing tokens. Begin with {@link lockfence.LettuceLockfence}, {@link lockfence.JedisLockfence}
 * or {@link lockfence.SpringLockfence}. Each driver has its own entry class, so that you need only one of them.
 *
 * <p>For maintainers, the source has these layers:
 *
 * <ul>
 *   <li>Adapters: {@code FencedLock} with {@code LocalLocks}, {@code LockfenceLockProvider} with
 *       {@code RunningJobs}, {@code LockfenceLockRegistry}.
 *   <li>API: {@code Lockfence}, {@code LockOptions}, {@code HeldLock}, {@code Transaction}, {@code SqlFence}.
 *   <li>A lock's life: {@code Attempt} and {@code LocalQueues} take it, {@code Renewal} keeps it, {@code Release} gives it
 *       back. They share a {@code Session}, and take their times from its {@code Clock}.
 *   <li>Transport: {@code Driver}, with the classes whose names begin with Lettuce or Jedis. A {@code Turnstile}
 *       limits the requests at each node, and {@code RepeatedRequest} keeps the doubt about a request that is repeated.
 *       On Lettuce, {@code Deferral} gives a request its {@code Form}, and {@code Receipts} confirms many replies at once.
 * </ul>
 */
package lockfence;
