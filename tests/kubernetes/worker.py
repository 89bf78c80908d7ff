"""Runs in a pod. Two rivals want each of three locks: as leaders with the program and with the library, and as writers.

A holder prints `holds TIME LOCK TOKEN RIVAL` while it may work, and `wrote TOKEN` for each acknowledged write.
"""

import os
import subprocess
import sys
import threading
import time
from collections.abc import Callable
from urllib.parse import parse_qsl, urlsplit

import redis

from lockfence import Lockfence

ADDRESS, TTL = os.environ["LOCKFENCE_NODES"], int(sys.argv[1])
IS_SAFE, USES_TLS = "+sentinel:" in ADDRESS, ADDRESS.startswith("rediss")
CA = "/etc/lockfence/ca.crt"


def say(line: str) -> None:
    os.write(1, f"{line}\n".encode())


def connect() -> Lockfence:
    tls = {"ssl_ca_certs": CA, "ssl_check_hostname": True} if USES_TLS else {}
    if not IS_SAFE:
        return Lockfence([redis.Redis.from_url(url, **tls) for url in ADDRESS.split(",")])
    if USES_TLS:
        tls["ssl"] = True
    url = urlsplit(ADDRESS)
    options = dict(parse_qsl(url.query))
    hosts = [host.split(":") for host in url.netloc.partition("@")[2].split(",")]
    login = {"username": options["sentinel_user"], "password": options["sentinel_password"], "socket_timeout": 1}
    sentinel = redis.Sentinel([(host, int(port)) for host, port in hosts], sentinel_kwargs=login | tls)
    return Lockfence(sentinel.master_for(url.path[1:], username=url.username, password=url.password, **tls))


def report(lock, name: str, rival: str) -> bool:
    now = time.time()
    if lock.lost:
        return False
    say(f"holds {now} {name} {lock.token} {rival}")
    return True


def lead_with_the_program(_: Lockfence, rival: str) -> None:
    work = f"while echo holds $EPOCHREALTIME program $LOCKFENCE_TOKEN {rival}; do sleep 1; done"
    tls = ["--tls-ca", CA] if USES_TLS else []
    subprocess.run(["lockfence", "run", *tls, "--lock", "lock:program", "--ttl", str(TTL), "--", "bash", "-c", work])


def lead_with_the_library(locks: Lockfence, rival: str) -> None:
    with locks.lock("lock:library", timeout=TTL) as lock:
        while report(lock, "library", rival):
            time.sleep(1)


def write(locks: Lockfence, rival: str) -> None:
    with locks.lock("lock:{log}", timeout=10, blocking_timeout=10) as lock:
        report(lock, "writer", rival)
        if IS_SAFE:  # a quorum stores only locks
            lock.call("RPUSH", "{log}:tokens", lock.token)
            say(f"wrote {lock.token}")
        time.sleep(0.3)
        report(lock, "writer", rival)


def repeat(work: Callable[[Lockfence, str], None], rival: str) -> None:
    locks = connect()
    for _ in range(100_000):
        try:
            work(locks, rival)
        except redis.RedisError as error:
            say(f"{time.strftime('%T')} {work.__name__}: {error!r}")
        time.sleep(0.2)


for each in lead_with_the_program, lead_with_the_library, write:
    for name in "ab":
        threading.Thread(target=repeat, args=(each, name)).start()
