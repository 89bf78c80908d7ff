"""Holds a lock until it is lost, and then tries a late write. Usage: holder.py threads|asyncio PORT"""

import asyncio
import sys
import threading

import redis.asyncio

import lockfence.asyncio


def with_threads(port):
    locks, lost = lockfence.Lockfence(redis.Redis(host="127.0.0.1", port=port)), threading.Event()
    with locks.lock("lock", timeout=6, on_lost=lambda _: lost.set()) as lock:
        lock.write("data", "in time")
        lost.wait()
        lock.write("data", "late")


async def with_asyncio(port):
    async with redis.asyncio.Redis(host="127.0.0.1", port=port) as client:
        try:
            async with lockfence.asyncio.Lockfence(client).lock("lock", timeout=6) as lock:
                await lock.write("data", "in time")
                await asyncio.Event().wait()  # the loss cancels this
        except lockfence.LockLost:
            await lock.write("data", "late")


assert sys.platform == "win32"
try:
    if sys.argv[1] == "threads":
        with_threads(int(sys.argv[2]))
    else:
        asyncio.run(with_asyncio(int(sys.argv[2])))
except (lockfence.Fenced, lockfence.LockLost):
    print("rejected")
