"""Takes a lock and writes a new key, again and again. Prints the token of each acknowledged write, which names its key.

Its argument is the manual's code that makes `locks`.
"""

import logging
import sys
import time

import redis

from lockfence import Lockfence

names = {"redis": redis, "Lockfence": Lockfence}
exec(sys.argv[1], names)

for _ in range(50_000):
    try:
        with names["locks"].lock("lock:{report}", blocking_timeout=5) as lock:
            lock.write(f"{{report}}:{lock.token}", "written")
            print(lock.token, flush=True)
    except redis.RedisError as error:
        logging.warning("%s %r", time.strftime("%T"), error)
    time.sleep(0.3)
