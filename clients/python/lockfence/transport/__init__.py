"""Runs the protocol's procedures on connections.

Locks have connections of their own: a wait blocks its connection, and the timeouts, retries and pools of the user's
client were chosen for other commands.

    driver, local_queue         what the API calls; waiting within the process
    coroutines                  the same code for threads and for asyncio
    blocking, loop, host        the driver for threads and greenlets
    aio                         the driver for asyncio
    router                      which connection a request takes
    server, sentinel, cluster   one voter, and its address
    link, exchange, resp, tcp   one pipelined connection
    deferral, receipts          many requests on it share a round trip to the replicas
    write, hooks, wire, route   a fenced write on a connection of the user's client
    turns, tenancy              when a write may use the user's pool
    servers, clients, private   the user's clients of redis-py or valkey-py
    databases                   the user's SQL connections
"""

import redis

OLDEST_REDIS_PY = 6

if int(redis.__version__.partition(".")[0]) < OLDEST_REDIS_PY:
    raise ImportError(f"lockfence needs redis-py {OLDEST_REDIS_PY} or later, not {redis.__version__}")
