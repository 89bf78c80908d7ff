"""Commands through `Servers`, and the constants beside it: asking.py PORT PORT PORT"""

import asyncio
import sys

import redis

from lockfence import locks
from lockfence.servers import KEEPALIVE, SILENCE, Answers, Servers, is_final

clients = [redis.Redis(port=int(port)) for port in sys.argv[1:]]
one, three = Servers(clients[0], redis.Redis), Servers(clients, redis.Redis)

assert (one.majority, one.patience, three.majority, three.patience) == (1, 5, 2, 1)
assert KEEPALIVE["TCP_KEEPCNT"] == 3 and isinstance(SILENCE, redis.TimeoutError)
assert (locks.Answers, locks.is_final) == (Answers, is_final)


async def main():
    assert await one.ask(("SET", "k", 1), 60) == {0: True}
    assert await three.ask(command=("GET", "k"), seconds=60, servers=[0, 2]) == {0: b"1", 2: None}
    assert [is_final(error) for error in (await three.ask(("NOSUCH",), 60)).values()] == [True] * 3
    assert await one.ask(("BLPOP", "list", 0), 0.05) == {0: SILENCE}
    for client in clients[:2]:
        client.rpush("jobs", "a")
    assert await three.ask(("BRPOPLPUSH", "jobs", "done", 0), 600) == {0: b"a", 1: b"a", 2: SILENCE}
    clients[2].rpush("jobs", "a")
    await asyncio.gather(*asyncio.all_tasks() - {asyncio.current_task()})
    await one.close()
    await three.close()


asyncio.run(main())
print("done")
