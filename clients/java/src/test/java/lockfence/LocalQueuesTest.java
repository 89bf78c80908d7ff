package lockfence;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;

import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.TreeMap;
import java.util.stream.Stream;
import lockfence.LocalQueues.Waiter;
import org.junit.jupiter.api.Test;

/** Who goes next when a wait ends before its deadline, as it does with an interrupt. */
class LocalQueuesTest {
    private static final Duration MINUTE = Duration.ofMinutes(1);
    private static final Duration DAY = Duration.ofDays(1);
    private static final Duration NO_LIMIT = Deadline.FOREVER;

    private final SimulatedClock clock = new SimulatedClock(0, 0);
    private final LocalQueues queues = new LocalQueues();
    /** By the order in which they came. */
    private final Map<Integer, Waiter> waiting = new TreeMap<>();

    @Test
    void afterAnInterruptEarlyInATurnTheNewestWaiterGoesNext() {
        join(NO_LIMIT, NO_LIMIT, NO_LIMIT, NO_LIMIT, NO_LIMIT);
        interruptFirstAfter(0);
        interruptFirstAfter(1);
        assertEquals(List.of(4, 2, 3), serveAll());
    }

    @Test
    void repeatedInvitationsStayAtTheFrontOfTheQueue() {
        List<Waiter> readers = Stream.generate(() -> queues.join("a", Deadline.after(DAY), List.of("SHARED")))
                .limit(5)
                .toList();
        queues.invite("a", List.of("SHARED"), 2, 3);
        queues.invite("a", List.of("SHARED"), 2, 3);
        assertEquals(
                readers.subList(1, 3),
                readers.stream().filter(Waiter::isInvited).toList());
    }

    @Test
    void theNewestWaiterDoesNotGoNextIfAnotherHasMoreTime() {
        join(DAY, DAY, DAY, DAY, MINUTE);
        interruptFirstAfter(0);
        interruptFirstAfter(1);
        assertEquals(List.of(3, 2, 4), serveAll());
    }

    @Test
    void interruptsLateInATurnKeepTheOrder() {
        join(NO_LIMIT, NO_LIMIT, NO_LIMIT, NO_LIMIT, NO_LIMIT);
        interruptFirstAfter(0);
        interruptFirstAfter(10);
        assertEquals(List.of(2, 3, 4), serveAll());
    }

    @Test
    void interruptsWithAGrantBetweenThemKeepTheOrder() {
        join(NO_LIMIT, NO_LIMIT, NO_LIMIT, NO_LIMIT, NO_LIMIT, NO_LIMIT);
        interruptFirstAfter(0);
        waiting.remove(first()).leave(true);
        interruptFirstAfter(1);
        assertEquals(List.of(3, 4, 5), serveAll());
    }

    @Test
    void anInterruptBehindTheFirstWaiterKeepsTheOrder() {
        join(NO_LIMIT, NO_LIMIT, NO_LIMIT, NO_LIMIT);
        waiting.remove(1).leave(false);
        assertEquals(List.of(0, 2, 3), serveAll());
    }

    /** In a pause, the next thread is queued although the lock is free. */
    @Test
    void aGrantThatWasReleasedDoesNotShowThatTheLockIsBusy() {
        join(NO_LIMIT, NO_LIMIT, NO_LIMIT);
        queues.recordAnswer("a", LastAnswer::recordGrant);
        waiting.remove(0).leave(true);
        queues.recordAnswer("a", LastAnswer::recordQueueing);
        assertFalse(waiting.get(2).isLockKnownToBeBusy());
    }

    /** One waiter comes each second. */
    private void join(Duration... limits) {
        for (Duration limit : limits) {
            waiting.put(waiting.size(), queues.join("a", now().plus(limit)));
            pass(1);
        }
    }

    private void interruptFirstAfter(int seconds) {
        pass(seconds);
        waiting.remove(first()).leave(false);
    }

    /** The numbers of the waiters, in the order of their turns. */
    private List<Integer> serveAll() {
        List<Integer> served = new ArrayList<>();
        while (!waiting.isEmpty()) {
            served.add(first());
            waiting.remove(first()).leave(true);
        }
        return served;
    }

    private int first() {
        return waiting.keySet().stream()
                .filter(number -> waiting.get(number).isFirst())
                .findAny()
                .orElseThrow();
    }

    private void pass(int seconds) {
        now().plus(Duration.ofSeconds(seconds)).sleepUninterruptibly();
    }

    private Deadline now() {
        return new Deadline(clock, clock.nanoTime());
    }
}
