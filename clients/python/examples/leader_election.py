"""Start this several times: one process leads, and the next takes over when it ends or loses the lock.

Usage: python leader_election.py redis://127.0.0.1:7379 NAME

For Sentinel, replace the line that makes `client` with the login in DRIVERS.md.
"""

import signal
import sys
import time

import redis

from lockfence import Fenced, Lock, Lockfence, LockLost, NoQuorum

ELECTION = "lock:{report}:leader"


def lead(term: Lock) -> None:
    print("leading", flush=True)
    while not term.lost:
        try:
            term.write("{report}:leader:heartbeat", time.time())  # rejected once there is a new leader
        except (LockLost, Fenced, redis.exceptions.NoPermissionError):
            raise
        except redis.RedisError as error:
            # In a pause or a failover, a write fails although this process still leads.
            print(f"no heartbeat: {error}", file=sys.stderr)
        time.sleep(0.5)


def campaign(locks: Lockfence) -> None:
    try:
        if leader := locks.info(ELECTION):
            print(f"following {leader.holder}", flush=True)
        with locks.lock(ELECTION) as term:  # the default TTL of 30 s outlasts a failover
            lead(term)
    except (LockLost, Fenced):
        print("stepping down", flush=True)
    except NoQuorum as error:
        if isinstance(error.__cause__, redis.AuthenticationError):
            raise
        print(f"no election: {error}", file=sys.stderr)
        time.sleep(1)


for number in (signal.SIGINT, signal.SIGTERM):
    signal.signal(number, lambda *_: sys.exit())  # leaves the `with` block, which releases the lock

url, name = sys.argv[1:]
client = redis.Redis.from_url(url, socket_timeout=5)
locks = Lockfence(client, holder=name)
while True:
    campaign(locks)
