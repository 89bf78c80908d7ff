"""Tasks for a Celery prefork worker."""

import os

import redis
from celery import Celery
from celery.exceptions import SoftTimeLimitExceeded

from lockfence import Lockfence

app = Celery(broker=f"redis://127.0.0.1:{os.environ['PORT']}")
client = redis.Redis(port=int(os.environ["PORT"]))
locks = Lockfence(client)
with locks.lock("before the fork"):
    pass


@app.task(soft_time_limit=0.5)
def until_the_limit(name):
    try:
        for _ in range(1_000_000):
            with locks.lock(name, timeout=600):
                pass
    except SoftTimeLimitExceeded:
        client.incr("limits")


@app.task
def resume(detached):
    with locks.resume(detached) as lock:
        lock.write("resumed", lock.token)
