"""Acquires one lock in each of the places that FastAPI offers."""

import os
from typing import Annotated

import redis.asyncio
from fastapi import Depends, FastAPI

import lockfence.asyncio

client = redis.from_url(os.environ["REDIS_URL"])
locks = lockfence.Lockfence(client)
async_locks = lockfence.asyncio.Lockfence(redis.asyncio.from_url(os.environ["REDIS_URL"]))


async def count_arrival():
    client.incr("arrived")


def held():
    with locks.lock("lock") as lock:
        yield lock


async def async_held():
    async with async_locks.lock("lock") as lock:
        yield lock


app = FastAPI(dependencies=[Depends(count_arrival)])


@app.get("/handler")
def in_the_handler():
    with locks.lock("lock") as lock:
        lock.call("INCR", "served")


@app.get("/sync-dependency")
def in_a_dependency(lock: Annotated[lockfence.Lock, Depends(held)]):
    lock.call("INCR", "served")


@app.get("/async-dependency")
async def in_an_async_dependency(lock: Annotated[lockfence.asyncio.Lock, Depends(async_held)]):
    await lock.call("INCR", "served")
