"""A Django site for gunicorn's gevent worker."""

import os
import time

import gevent
import gevent.event
import redis
from django.conf import settings
from django.core.wsgi import get_wsgi_application
from django.db import connection
from django.http import HttpResponse
from django.urls import path
from gevent import monkey

from lockfence import Lockfence

client = redis.Redis(port=int(os.environ["PORT"]))
locks = Lockfence(client)


def count(request):
    with locks.lock("lock:count") as lock, connection.cursor() as cursor:
        (number,) = cursor.execute("SELECT %s + 1", [int(client.get("count") or 0)]).fetchone()
        time.sleep(0.005)
        lock.write("count", number)
    return HttpResponse(number)


def never_yield(request):
    with locks.lock("lock:busy", timeout=3) as lock:
        monkey.get_original("time", "sleep")(4)
        return HttpResponse(lock.owned())


def lose(request):
    told_in = gevent.event.AsyncResult()
    locks.lock("lock:lost", on_lost=lambda reason: told_in.set(gevent.get_hub())).acquire()
    client.execute_command("LOCK.BREAK", "lock:lost")
    return HttpResponse(told_in.get(timeout=60) is gevent.get_hub())


database = {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}
settings.configure(ROOT_URLCONF=__name__, ALLOWED_HOSTS=["*"], DATABASES={"default": database})
urlpatterns = [path(view.__name__, view) for view in (count, never_yield, lose)]
application = get_wsgi_application()
