"""Signals, forks, nesting, and what is left when threads and event loops come and go."""

import asyncio
import contextvars
import gc
import itertools
import subprocess
import sys
import weakref
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import pytest
import redis.asyncio
from redis.exceptions import LockError
from servers import eventually
from test_asyncio import connect
from test_settings import cluster_of_one
from test_threads import info, is_free

import lockfence.asyncio
from lockfence import Lockfence, LockLost
from lockfence.protocol.hold import Hold


def interrupted(work, at):
    """Raises at one of the points where Python runs signal handlers. Returns the error, or None if `work` was done."""
    points = itertools.count()

    def strike(frame, event, argument):
        if event in ("call", "c_return") and next(points) == at:
            raise TimeoutError("time limit")

    try:
        sys.setprofile(strike)
        work()
    except TimeoutError as error:
        return error
    finally:
        sys.setprofile(None)
    return None if next(points) <= at else "raised in a finalizer"


@pytest.mark.long
@pytest.mark.filterwarnings("ignore:coroutine .* was never awaited")
@pytest.mark.parametrize("kind", ["one", "group", "batch", "quorum"])
def test_a_signal_handler_raises_at_any_point(server, name, kind):
    clients = [server.client(db=db) for db in range(3 if kind == "quorum" else 1)]
    locks = Lockfence(clients)
    kept = []  # as an error tracker does, which keeps the locks from being collected

    def work(lock):
        with lock:
            pass

    for point in range(5000):
        work(locks.lock(name))
        own = f"{name}{point}"
        names = {"group": [own, own + "b"], "batch": [own, own + "b", own + "c"]}.get(kind)
        lock = locks.lock_all(names, 600) if names else locks.lock(own, 600)
        error = interrupted(lambda lock=lock: work(lock), point)
        if error is None:
            break
        kept.append((lock, error))
    assert 100 < len(kept) < 5000
    for lock, error in kept:
        for member in getattr(lock, "locks", [lock]):
            eventually(lambda member=member: not member.locked())
        assert lock.acquire(), error
        lock.release()


@pytest.mark.long
@pytest.mark.parametrize(
    "code",
    [
        "with locks.lock(name) as lock:\n  os.fork() or sys.exit(lock.owned())\n"
        "  print(os.wait()[1] == 0 and lock.owned())",
        "lock = locks.lock(name); lock.acquire(); atexit.register(lock.release)\n"
        "os.fork() or sys.exit()\nos.wait(); print(lock.owned())",
        "def late():\n  with locks.lock(name) as lock: print(lock.owned())\natexit.register(late)",
        "def late():\n  threading.main_thread().join()\n  with locks.lock(name) as lock: print(lock.owned())\n"
        "threading.Thread(target=late).start()",
    ],
    ids=["child leaves the block", "child runs exit handlers", "in an exit handler", "after the main thread"],
)
def test_a_process_ends(server, name, code):
    head = f"import atexit, os, sys, threading, redis, lockfence\nname = {name!r}\n"
    head += f"locks = lockfence.Lockfence(redis.Redis(port={server.port}))\n"
    command = [sys.executable, "-W", "ignore::DeprecationWarning", "-c", head + code]
    result = subprocess.run(command, capture_output=True, text=True)
    assert (result.stdout, result.stderr) == ("True\n", "") and is_free(server, name)


def test_a_nested_block_does_not_hang(server, locks, name):
    with locks.lock(name):
        for inner in (locks.lock(name, shared=True), Lockfence(server.client()).lock(name), locks.lock_all([name])):
            with pytest.raises(LockError, match="not reentrant"), inner:
                pass

    async def main():
        async with connect(server) as (_, locks):
            async with locks.lock(name):
                with pytest.raises(LockError, match="not reentrant"):
                    await locks.lock(name).acquire()
                other = locks.lock(name)
                task = asyncio.create_task(other.acquire())
                await asyncio.to_thread(eventually, lambda: info(server, name)["waiters"])
            assert await task
            await other.release()

    asyncio.run(main())


def test_one_thread_serves_two_requests(server, locks, name):
    """As for FastAPI's dependencies: a pool's thread enters the block, and another thread leaves it."""
    with ThreadPoolExecutor(1) as pool, ExitStack() as second:
        with ExitStack() as first:
            pool.submit(contextvars.Context().run, first.enter_context, locks.lock(name)).result()
            waiting = pool.submit(contextvars.Context().run, second.enter_context, locks.lock(name))
            eventually(lambda: info(server, name)["waiters"])
        assert waiting.result().owned()


def test_a_bug_in_the_renewal_is_told(locks, name, monkeypatch):
    told = []
    monkeypatch.setattr(Hold, "_ask_all", lambda *arguments: 1 / 0)
    with pytest.raises(LockLost, match="ZeroDivisionError"), locks.lock(name, 600, on_lost=told.append):
        eventually(lambda: told)


@pytest.mark.filterwarnings("ignore::ResourceWarning")  # asyncio warns of the sockets of a loop that is closed by hand
def test_nothing_leaks(server, client, name, monkeypatch):
    def connections():
        gc.collect()
        found = [(each["id"], each["cmd"]) for each in client.client_list() if each["name"] == "leaks"]
        print(found)  # pytest shows it after a failure
        return len(found)

    def use(locks):
        with locks.lock(name) as lock:
            assert lock.owned()

    async def main(locks):
        loops.append(weakref.ref(asyncio.get_running_loop()))
        async with locks.lock(name):
            pass

    # pytest keeps the errors from finalizing earlier tests' garbage, and their frames keep the running loop alive.
    monkeypatch.setattr(sys, "unraisablehook", lambda error: None)
    shared, loops = Lockfence(server.client(client_name="leaks")), []
    for_tasks = lockfence.asyncio.Lockfence(redis.asyncio.Redis(port=server.port, client_name="leaks"))
    for _ in range(10):
        with ThreadPoolExecutor(1) as threads:
            threads.submit(use, shared).result()
        use(Lockfence(server.client(client_name="leaks")))
        by_hand = asyncio.new_event_loop()
        by_hand.run_until_complete(main(for_tasks))
        by_hand.close()
        asyncio.run(main(for_tasks))
    del by_hand
    eventually(lambda: connections() == 2)  # one pool, and the renewals
    assert not any(loop() for loop in loops)
    shared.close()
    eventually(lambda: connections() == 0)


ABANDONED_WAITER = """
import asyncio, gc, sys
import redis.asyncio, lockfence.asyncio

port, name = int(sys.argv[1]), sys.argv[2]

async def leave_a_waiter():
    client = redis.asyncio.Redis(port=port)
    waiter = asyncio.create_task(lockfence.asyncio.Lockfence(client).lock(name).acquire())
    while (await client.info("clients"))["blocked_clients"] == 0:
        await asyncio.wait([waiter], timeout=0.01)
    await client.aclose()

async def use_another_loop():
    await lockfence.asyncio.Lockfence(redis.asyncio.Redis(port=port)).lock(name).acquire(blocking=False)

loop = asyncio.new_event_loop()
loop.run_until_complete(leave_a_waiter())
loop.close()
del loop
asyncio.run(use_another_loop())  # the library then forgets the closed one
gc.collect()
"""


def test_a_waiter_in_a_closed_loop_is_collected_quietly(start, name):
    server = start()
    server.client().execute_command("LOCK.ACQUIRE", name, "other", 600_000)
    program = [sys.executable, "-c", ABANDONED_WAITER, str(server.port), name]
    ended = subprocess.run(program, capture_output=True, text=True, timeout=60, check=True)
    assert "Task was destroyed" in ended.stderr and "Exception ignored" not in ended.stderr


class Forwarding:
    """Like Werkzeug's LocalProxy, it takes no weak reference."""

    __slots__ = ("_target",)
    __class__ = property(lambda self: type(self._target))

    def __init__(self, target):
        object.__setattr__(self, "_target", target)

    def __getattr__(self, name):
        return getattr(self._target, name)

    def __setattr__(self, name, value):
        setattr(self._target, name, value)


@pytest.mark.long
@pytest.mark.parametrize("kind", [redis.asyncio.Redis, redis.asyncio.RedisCluster])
def test_the_connections_of_fences_end_with_their_client(server, start, name, kind):
    data = start() if kind is redis.asyncio.Redis else cluster_of_one(start)
    admin = data.client()

    def are_closed():
        gc.collect()
        return len(admin.client_list()) == 1

    async def request(locks):
        async with kind(host="127.0.0.1", port=data.port) as client, locks.lock(name) as lock:
            fence = await lock.fence(Forwarding(client))
            gc.collect()
            await fence.write(name + "data", 1)

    async def main():
        async with connect(server) as (_, locks):
            for _ in range(3):
                await request(locks)
            await asyncio.to_thread(eventually, are_closed, 20)

    asyncio.run(main())


def test_a_signal_handlers_write_does_not_wait_for_its_own_thread(server, name):
    """The pool has room for one write. The handler runs at each point where that room is taken or given back."""
    replies = []

    def handler(frame, event, argument):
        if event in ("call", "return") and frame.f_code.co_qualname in ("LocalQueues.enter", "LocalQueues.leave"):
            replies.append(lock.call("INCR", name + "data"))

    with Lockfence(server.client(max_connections=2, socket_timeout=5, retry=None)).lock(name) as lock:
        try:
            sys.setprofile(handler)
            replies.append(lock.call("INCR", name + "data"))
        finally:
            sys.setprofile(None)
    assert sorted(replies) == [1, 2, 3, 4, 5]


FIRST_LOCKS = """
import gc, socket, sys, threading, redis, lockfence
from concurrent.futures import ThreadPoolExecutor

together, socketpair = threading.Barrier(4), socket.socketpair

def when_all_have_come():
    together.wait(60)
    socket.socketpair = socketpair
    return socketpair()

def work(number):
    with locks.lock(f"first:{number}") as lock:
        lock.write(f"first:{number}:data", 1)

socket.socketpair = when_all_have_come
with redis.Redis(port=int(sys.argv[1])) as client, ThreadPoolExecutor(4) as threads:
    locks = lockfence.Lockfence(client)
    list(threads.map(work, range(4)))
del locks
gc.collect()
"""


def test_threads_that_take_their_first_locks_at_once_leave_no_socket(server):
    command = [sys.executable, "-W", "error", "-c", FIRST_LOCKS, str(server.port)]
    result = subprocess.run(command, capture_output=True, text=True)
    assert (result.returncode, result.stderr) == (0, "")


def test_a_task_that_is_cancelled_at_every_await(server, name):
    """As anyio does. The locks are released, and the object can be used again."""

    async def work(group, held):
        async with group:
            held.set()
            await asyncio.sleep(600)

    async def main():
        async with connect(server) as (_, locks):
            group, held = locks.lock_all([name, name + "b"], 600), asyncio.Event()
            task = asyncio.create_task(work(group, held))
            await held.wait()
            while task.cancel():
                await asyncio.sleep(0)
            async with group:
                assert await group.owned()

    asyncio.run(main())
