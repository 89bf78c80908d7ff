"""Start this several times: one process leads, and the next takes over when it ends or loses the lock.

Usage: python leader_election.py redis://127.0.0.1:7379 NAME
"""

import sys
import time

import redis

from lockfence import Fenced, Lockfence, LockLost

ELECTION = "lock:{scheduler}"


def campaign(locks: Lockfence) -> None:
    if leader := locks.info(ELECTION):
        print(f"following {leader.holder}", flush=True)
    try:
        with locks.lock(ELECTION, timeout=10) as term:
            print("leading", flush=True)
            while not term.lost:
                term.write("{scheduler}:heartbeat", time.time())  # rejected once there is a new leader
                time.sleep(0.5)
    except (LockLost, Fenced):
        print("stepping down", flush=True)


if __name__ == "__main__":
    url, name = sys.argv[1:]
    locks = Lockfence(redis.Redis.from_url(url), holder=name)
    while True:
        campaign(locks)
