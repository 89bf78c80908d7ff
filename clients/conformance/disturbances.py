"""What can happen while a batch is open. Each function runs a prepared batch, and returns its outcome."""

import time

from batch import NUMBERS, SIZE, Batch, Outcome
from scenario import HOUR
from servers import eventually
from worker import NODE, PYTHON

OWN_COMMAND = SIZE  # the number of the operation that the program sends after its batch


def next_waiter_is_cancelled(batch: Batch) -> Outcome:
    return _cancel_waiter(batch, 1)


def later_waiter_is_cancelled(batch: Batch) -> Outcome:
    return _cancel_waiter(batch, 10)


def _cancel_waiter(batch: Batch, number: int) -> Outcome:
    """Waiter 0 has just got the lock. So waiter 1 has spent most of its time in line, as it would in a backlog."""
    topology, worker = batch.topology, batch.worker
    eventually(lambda: topology.count(batch.lock, "holders") == 0)
    free = topology.occupy(batch.lock)
    worker.start(operations=[batch.operation(0, hold_at_least=HOUR)])
    topology.await_waiters(batch.lock, 1)
    for later in NUMBERS[1:]:
        worker.start(operations=[batch.operation(later)])
        eventually(worker.is_idle)  # no server sees a waiter join the line of its process
    time.sleep(0.5)  # the time in line
    free()
    batch.await_end([0])
    topology.await_waiters(batch.lock, 1)
    worker.cancel(number=number)
    batch.await_end([number])
    topology.take_away(batch.lock)
    return batch.outcome()


def lock_is_taken_again(batch: Batch) -> Outcome:
    """Another holder has written in between."""
    worker, send = batch.worker, batch.primary.execute_command
    with batch.kept_open("requests"):
        batch.topology.take_away(batch.lock)
        token = send("LOCK.ACQUIRE", batch.lock, "other", HOUR)
        send("FENCE.ADVANCE", f"fence:{batch.lock}", token)
        send("FENCE.CALL", batch.lock, token, "RPUSH", batch.key, "other")
        send("LOCK.RELEASE", batch.lock, "other")
        if worker.library in PYTHON:
            worker.acquire_again()
        else:  # this request may wait behind the stopped ones, on their connection or for their pool
            worker.send("acquire", name=batch.lock)
    if worker.library not in PYTHON:
        worker.result()
    return batch.outcome()


def server_stalls(batch: Batch, seconds: float = 0.2) -> Outcome:
    server = batch.topology.primaries[0]
    try:
        with batch.kept_open("requests"):
            server.pause()
        time.sleep(seconds)
    finally:
        server.resume()
    return batch.outcome()


def server_stalls_for_long(batch: Batch) -> Outcome:
    """For longer than a library waits for the answer to a lock request."""
    return server_stalls(batch, seconds=2.5)


def program_sends_blpop(batch: Batch) -> Outcome:
    """The job comes only after the batch has ended, so no operation can wait for it."""
    jobs = f"jobs:{batch.key}"
    outcome = _send_behind(batch, "BLPOP", "pop", key=jobs)
    batch.primary.rpush(jobs, "job")
    batch.await_end([OWN_COMMAND])
    assert batch.replies[OWN_COMMAND].get("result") == [jobs, "job"]
    return outcome


def program_sends_multi(batch: Batch) -> Outcome:
    return _send_behind(batch, "MULTI", "command", words=["MULTI"])


def program_subscribes(batch: Batch) -> Outcome:
    return _send_behind(batch, "SUBSCRIBE", "subscribe", channel="news")


def _send_behind(batch: Batch, command: str, request: str, **arguments: object) -> Outcome:
    """A confirmation behind the command waits for it, joins its transaction or fails, even if a repeat succeeds."""
    for _ in range(5):  # Node.js also confirms through the client while its own connection opens
        if batch.link.count("CONFIRM", behind="RPUSH"):
            batch.warm_up()
    with batch.kept_open("replies"):
        batch.worker.start(operations=[(OWN_COMMAND, request, arguments)])
        if batch.worker.library in NODE:  # the others have pools, which the batch may fill
            eventually(lambda: batch.link.count(command))
    return batch.outcome() | {"waiting": batch.link.count("CONFIRM", behind=command) > 0}


def slot_moves_before_requests(batch: Batch) -> Outcome:
    with batch.kept_open("requests"):
        _move_slot(batch)
    return batch.outcome()


def slot_moves_before_replies(batch: Batch) -> Outcome:
    with batch.kept_open("replies"):
        eventually(lambda: batch.primary.llen(batch.key) >= batch.sent_at_once)
        _move_slot(batch)
    return batch.outcome()


def _move_slot(batch: Batch) -> None:
    batch.primary = batch.topology.clients[batch.topology.move_slot(batch.key)]


def user_may_not_check(batch: Batch) -> Outcome:
    return _restrict(batch, "-fence.check")


def user_may_check_only_locks(batch: Batch) -> Outcome:
    return _restrict(batch, "-fence.check", "(+fence.check ~lock:*)")


def _restrict(batch: Batch, *rules: str) -> Outcome:
    """A second run shows what the library has learnt from a refusal."""
    try:
        with batch.kept_open("requests"):
            batch.primary.execute_command("ACL", "SETUSER", "default", *rules)
        errors = set(batch.outcome()["results"]) - {"done"}
        batch.forget()
        with batch.kept_open("requests"):
            pass
        return batch.outcome() | {"first errors": errors}
    finally:
        batch.primary.execute_command("ACL", "SETUSER", "default", "+@all", "clearselectors")


def link_is_slow(batch: Batch) -> Outcome:
    try:
        with batch.kept_open("requests"):
            batch.link.delay = 0.02
        return batch.outcome()
    finally:
        batch.link.delay = 0
