"""Uses the Python library as a test tells it: worker.py threads|asyncio topology [host:]port[/database]…

For the topology `fake`, the arguments are the port of the data, and a Unix socket with a user for each connection.
"""

import asyncio
import inspect
import json
import os
import socket
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import cache, partial
from queue import SimpleQueue

import redis
import redis.asyncio
from redis.cache import CacheConfig

import lockfence
import lockfence.asyncio
import lockfence.sql

HOST = "127.0.0.1"
library, topology, *servers = sys.argv[1:]
is_async = library == "asyncio"
driver = redis.asyncio if is_async else redis
sleep = asyncio.sleep if is_async else time.sleep
holder = None if os.environ.get("DEFAULT_HOLDER") else library
password = os.environ.get("SERVER_PASSWORD")
settings = {"protocol": 3, "cache_config": CacheConfig()} if os.environ.get("CLIENT_CACHE") else {}
settings |= {"protocol": 2} if os.environ.get("RESP2") else {}
observed = SimpleQueue()
observer = {"observer": observed.put} if os.environ.get("OBSERVE") else {}  # released libraries lack the option


def address(server):
    host, _, port = str(server).rpartition(":")
    return host or HOST, int(port)


@cache
def connect(topology, *servers):
    if topology == "quorum":
        return [connect("single", server) for server in servers]
    if topology == "sentinel":
        sentinels = driver.Sentinel([address(server) for server in servers], socket_timeout=5)
        return sentinels.master_for("main", password=password)
    server, _, database = str(servers[0]).partition("/")
    host, port = address(server)
    if topology == "cluster":
        return driver.RedisCluster(host=host, port=port, password=password)
    return driver.Redis(host=host, port=port, db=int(database or 0), **settings)


async def done(result):
    """Lets the same code serve both APIs."""
    return await result if inspect.isawaitable(result) else result


def seconds(ms):
    return None if ms is None else ms / 1000


def describe(error):
    name = "LockLost" if isinstance(error, lockfence.LockLost) else type(error).__name__
    return f"{name}: {error}"


def printable(value):
    """JSON has no bytes, not even as keys."""
    if isinstance(value, dict):
        return {printable(key): printable(item) for key, item in value.items()}
    if isinstance(value, list):
        return [printable(item) for item in value]
    return value.decode() if isinstance(value, bytes) else value


def append(path, line):
    with open(path, "a") as file:
        file.write(f"{line}\n")


async def concurrently(action, values):
    """Runs the action for each value, in a task or a thread of its own."""
    if is_async:
        return await asyncio.gather(*map(action, values))
    with ThreadPoolExecutor(len(values)) as threads:
        return list(threads.map(lambda value: asyncio.run(action(value)), values))


class Worker:
    def __init__(self, locks):
        self.locks = locks
        self.lock = self.writer = self.sql = self.make = None
        self.tasks, self.replies = {}, SimpleQueue()  # of the operations in the background
        self.kept = {}

    async def take(self, make, name, ttl=30_000, wait=None, **options):
        times = {option: seconds(options[option]) for option in ("hold_at_least", "max_hold") if option in options}
        self.make = partial(make, name, seconds(ttl), blocking_timeout=seconds(wait), **options | times)
        await self.take_new()

    async def take_new(self):
        lock = self.make()
        if not await done(lock.acquire()):
            raise lockfence.LockHeld("acquire() returned False")
        self.lock = self.writer = lock

    async def acquire(self, name, **options):
        await self.take(self.locks.lock, name, **options)
        return self.lock.token

    async def acquire_all(self, names, **options):
        await self.take(self.locks.lock_all, names, **options)

    async def acquire_again(self):
        with suppress(lockfence.LockLost):
            await done(self.lock.release())
        await self.take_new()

    async def turn(self, name, words, **options):
        user = Worker(self.locks)
        await user.acquire(name, **options)
        try:
            return await done(user.call(words))
        finally:
            await done(user.release())

    async def visit(self, hold, journal, label, **options):
        user = Worker(self.locks)
        await (user.acquire_all if "names" in options else user.acquire)(**options)
        try:
            append(journal, f"enter {label}")
            await done(sleep(seconds(hold)))
        finally:
            append(journal, f"leave {label}")
            await done(user.release())

    async def keep(self, number, **options):
        user = self.kept[number] = Worker(self.locks)
        return await user.acquire(**options)

    def release_kept(self, number):
        return self.kept.pop(number).release()

    async def start(self, operations):
        async def run(number, request, arguments):
            try:
                reply = await self.serve(request, arguments)
            except asyncio.CancelledError:
                reply = {"error": "Cancelled"}
            self.replies.put({"number": number, **reply})

        for number, *request in operations:
            if is_async:
                self.tasks[number] = asyncio.create_task(run(number, *request))
            else:
                threading.Thread(target=asyncio.run, args=[run(number, *request)]).start()
        await asyncio.sleep(0)  # each task takes its first step

    def cancel(self, number):
        self.tasks[number].cancel()

    def ended(self):
        return [self.replies.get() for _ in range(self.replies.qsize())]

    def events(self):
        return [
            {
                "phase": event.phase,
                "names": event.names,
                "duration": 1000 * event.duration,
                "outcome": event.outcome,
                "error": event.error and describe(event.error),
            }
            for event in (observed.get() for _ in range(observed.qsize()))
        ]

    async def retake(self, name, times):
        refused = 0
        for _ in range(times):
            lock = self.locks.lock(name, blocking=False)
            if await done(lock.acquire()):
                await done(lock.release())
            else:
                refused += 1
        return refused

    async def rush(self, name, times, every, hold, wait=None, cancel=None):
        async def take(lock):
            try:
                return await asyncio.wait_for(done(lock.acquire()), seconds(cancel))
            except TimeoutError:
                return False

        async def once(number):
            await done(sleep(seconds(number * every)))
            lock = self.locks.lock(name, blocking_timeout=seconds(wait))
            if is_granted := await take(lock):
                await done(sleep(seconds(hold)))
                await done(lock.release())
            return is_granted

        return sum(await concurrently(once, range(times)))

    async def burst(self, names, port=None, **options):
        async def once(name):
            user, outcome = Worker(self.locks), {}
            try:
                outcome["token"] = await user.acquire(name, **options)
                try:
                    if port:
                        await user.fence(port)
                    outcome["count"] = await done(user.call(["INCR", f"{name}:count"]))
                finally:
                    await done(user.release())
            except Exception as error:
                outcome["error"] = describe(error)
            return outcome

        return await concurrently(once, names)

    def get(self, key):
        return connect(topology, *servers).get(key)

    def pop(self, key):
        return connect(topology, *servers).blpop(key)

    def command(self, words):
        return connect("single", *servers).execute_command(*words)

    async def break_in_block(self, name):
        if is_async:
            async with self.locks.lock(name):
                await self.break_lock(name)
        else:
            with self.locks.lock(name):
                await self.break_lock(name)

    async def break_lock(self, name):
        if topology == "fake":
            await done(self.locks.break_lock(name))
        else:
            for server in servers:
                await done(connect("single", server).execute_command("LOCK.BREAK", name))

    async def resume(self, text):
        self.lock = self.writer = await done(self.locks.resume(text))
        return self.lock.token

    def release(self):
        return self.lock.release()

    async def detach(self, ttl=None):
        if ttl is not None:
            await done(self.lock.extend(seconds(ttl), replace_ttl=True))
        return await done(self.lock.detach())

    def lost(self):
        return self.lock.lost is not None

    async def holder(self, name):
        info = await done(self.locks.info(name))
        return info and info.holder

    async def info(self, name):
        info = await done(self.locks.info(name))
        if info is None:
            return None
        return {"holders": info.holders, "waiters": info.waiters, "token": info.token, "ttl-ms": 1000 * info.ttl}

    async def fence(self, port=None, topology="single", servers=None, expiry=None):
        data = connect(topology, *(servers or [port])) if port or servers else self.lock.redis
        self.writer = await done(self.lock.fence(data, expiry=seconds(expiry)))

    def write(self, key, value, expiry=None):
        return self.writer.write(key, value, px=expiry)

    def call(self, words):
        return self.writer.call(*words)

    async def transaction(self, commands, acquires_again=False):
        async def fill(tx):
            for command in commands:
                tx.call(*command)
            if acquires_again:
                await self.acquire_again()

        if is_async:
            async with self.writer.transaction() as tx:
                await fill(tx)
        else:
            with self.writer.transaction() as tx:
                await fill(tx)
        return tx.results

    async def open_sql(self, url, autocommit):
        import psycopg  # here, because it is slow to load and few workers need it

        kind = psycopg.AsyncConnection if is_async else psycopg.Connection
        return await done(kind.connect(url, autocommit=autocommit))

    async def create_table(self, url):
        connection = await self.open_sql(url, autocommit=True)
        await done(lockfence.sql.create_table(connection))
        await done(connection.close())

    async def begin(self, url, fenced, autocommit=False):
        self.sql = self.sql or await self.open_sql(url, autocommit)
        if fenced:
            await done(self.lock.fence_sql(self.sql))

    async def commit(self, balances):
        for name, balance in balances:
            await done(self.sql.execute("UPDATE accounts SET balance = %s WHERE name = %s", [balance, name]))
        await done(self.sql.commit())

    async def serve(self, request, arguments):
        try:
            return {"result": await done(getattr(self, request)(**arguments))}
        except Exception as error:
            text = describe(error)
            if self.sql:
                text = f"SessionEnded: {error}" if self.sql.broken else text
                await done(self.sql.close())
                self.sql = None
            return {"error": text}


async def converse(locks, requests, replies):
    worker, lines = Worker(locks), asyncio.StreamReader()
    await asyncio.get_running_loop().connect_read_pipe(lambda: asyncio.StreamReaderProtocol(lines), requests)
    async for line in lines:
        reply = json.dumps(printable(await worker.serve(*json.loads(line))), default=bytes.decode)
        os.write(replies.fileno(), reply.encode() + b"\n")


async def host_fake(port, path):
    from lockfence.testing import FakeLockfence  # here, because released libraries run this worker too

    locks = FakeLockfence(connect("single", port), holder=holder, **observer)
    listener = socket.create_server(path, family=socket.AF_UNIX)
    listener.setblocking(False)
    print("{}", flush=True)
    async with asyncio.TaskGroup() as tasks:
        while True:
            connection, _ = await asyncio.get_running_loop().sock_accept(listener)
            conversation = converse(locks, connection, connection)
            if is_async:
                tasks.create_task(conversation)
            else:
                threading.Thread(target=asyncio.run, args=[conversation]).start()


async def main():
    if topology == "fake":
        await host_fake(*servers)
    api = lockfence.asyncio if is_async else lockfence
    min_replicas = int(os.environ.get("MIN_REPLICAS", 0))
    locks = api.Lockfence(connect(topology, *servers), holder=holder, min_replicas=min_replicas, **observer)
    await converse(locks, sys.stdin, sys.stdout)


asyncio.run(main())
