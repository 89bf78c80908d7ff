"""With gevent, prints whether a handler gets the renewal thread's warning on the program's thread."""

import logging
import os
import sys
import threading

import redis
from gevent import monkey
from gevent.queue import Queue

from lockfence import Lockfence
from lockfence.transport.locks import outages

monkey.patch_all()
outages.WARNS_AFTER = 0.5
threads = Queue()
logging.getLogger("lockfence").addFilter(lambda _: threads.put(threading.get_native_id()))
clients = [redis.Redis(port=int(port)) for port in (os.environ["PORT"], *sys.argv[1:])]
with Lockfence(clients).lock("job", 6):
    print(threads.get(timeout=60) == threading.get_native_id())
