"""Runs the protocol's procedures on connections.

Locks have connections of their own: a wait blocks its connection, and the timeouts, retries and pools of the user's
client were chosen for other commands.

    driver                     what the API calls
    readers                    the local queue of a lock, in which readers or a semaphore's waiters ask together
    blocking, loop             the driver for threads and greenlets
    aio, pacer                 the driver for asyncio, and how it spreads out a crowd of waiters
    router                     which connection a request takes
    together                   the procedures of a group's members, run as one
    link, exchange             one pipelined connection
    idle                       closing those that are no longer used
    deferral, receipts         many requests on it share a round trip to the replicas
    quorum                     all servers of one `Lockfence`. One server is a quorum of one
    outages                    the warnings that they fail
    voter, sentinel, cluster   one of those servers, and its address
"""
