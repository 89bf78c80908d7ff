import java.time.Duration
import java.util.concurrent.atomic.AtomicInteger
import java.util.concurrent.locks.LockSupport
import kotlin.random.Random
import kotlinx.coroutines.*
import lockfence.*

private const val CONTENDERS = 100
private const val PATIENCE_MS = 60_000L

/** No check can pass because such a lease expires. */
private val LONG = LockOptions.defaults().ttl(Duration.ofHours(1))

/** Tries the README's `withLock`. Its argument is the port of a server. */
fun main(arguments: Array<String>) {
    val address = "redis://127.0.0.1:${arguments[0]}"
    redis.clients.jedis.RedisClient.create(address).use { JedisLockfence.create(it).use(::tryAll) }
    io.lettuce.core.RedisClient.create(address).use { LettuceLockfence.create(it).use(::tryAll) }
}

private fun tryAll(locks: Lockfence) {
    // In a scope of its own, so that the timeout need not wait for a thread that is stuck.
    val checks = CoroutineScope(Dispatchers.Default).async {
        waitersDoNotStarveTheHolder(locks)
        aTimeoutEndsAWait(locks)
        noCancellationLeavesTheLockTaken(locks)
        aLossDoesNotHideTheErrorOfTheWork(locks)
    }
    runBlocking { withTimeout(PATIENCE_MS) { checks.await() } }
    getLockLetsInAllCoroutinesOfAThread(locks)
}

/** Each holder needs a thread of `Dispatchers.IO`, and a second lock. An overlap would lose a turn. */
private suspend fun waitersDoNotStarveTheHolder(locks: Lockfence): Unit = coroutineScope {
    suspend fun takeTurn(lock: HeldLock) {
        val before = withContext(Dispatchers.IO) { lock.call("GET", "turns") as String? } ?: "0"
        locks.withLock("inner", LONG) { delay(1) }
        lock.write("turns", before.toInt() + 1)
    }
    locks.withLock("busy", LONG) {
        repeat(CONTENDERS) { launch(start = CoroutineStart.UNDISPATCHED) { locks.withLock("busy", LONG, ::takeTurn) } }
    }
}

private suspend fun aTimeoutEndsAWait(locks: Lockfence) {
    locks.withLock("held", LONG) {
        withTimeoutOrNull(100) { locks.withLock<Unit>("held", LONG) { error("two holders") } }
    }
    locks.withLock("held", LONG) { it.check() }
}

/** The moments range from microseconds to milliseconds, to hit the request, the wait, the work and the release. */
private suspend fun noCancellationLeavesTheLockTaken(locks: Lockfence): Unit = coroutineScope {
    val random = Random(1)
    val holders = AtomicInteger()
    suspend fun hold(): Unit = locks.withLock("cancelled", LONG) {
        check(holders.incrementAndGet() == 1) { "two holders" }
        try {
            delay(1)
        } finally {
            holders.decrementAndGet()
        }
    }
    repeat(100) {
        val rivals = List(3) { launch(start = CoroutineStart.UNDISPATCHED) { hold() } }
        for (rival in rivals.shuffled(random)) {
            LockSupport.parkNanos(random.nextLong(10_000L shl random.nextInt(10)))
            rival.cancel()
        }
        rivals.joinAll()
        hold()
    }
}

private suspend fun aLossDoesNotHideTheErrorOfTheWork(locks: Lockfence) {
    val failure = runCatching {
        locks.withLock<Unit>("lost", LONG.maxHold(Duration.ofMillis(1))) { lock ->
            while (lock.isHeld) delay(1)
            throw ArithmeticException()
        }
    }.exceptionOrNull()
    check(failure is ArithmeticException && failure.suppressed.single() is LockLostException) { "$failure" }
}

private fun getLockLetsInAllCoroutinesOfAThread(locks: Lockfence): Unit = runBlocking {
    val lock = locks.getLock("reentrant", LONG)
    lock.lock()
    check(async { lock.tryLock() }.await())
    repeat(2) { lock.unlock() }
}
