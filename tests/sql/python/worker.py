"""The worker for the Python examples. The argument `django` or `asyncio` says how to call the example."""

import asyncio
import os
import sys
from collections.abc import Callable
from importlib import import_module
from urllib.parse import urlsplit
from uuid import uuid4

urlpatterns = []


class ReplicaRouter:
    def db_for_read(self, model: type, **hints: object) -> str:
        return "replica"

    def db_for_write(self, model: type, **hints: object) -> str:
        return "default"


def through_django() -> Callable[[int, int], None]:
    import django
    from django.conf import settings
    from django.test import Client
    from django.urls import path

    url = urlsplit(os.environ["DATABASE_URL"])
    address = {"HOST": url.hostname, "PORT": url.port, "USER": url.username, "NAME": url.path[1:]}
    primary = {"ENGINE": "django.db.backends.postgresql", **address}
    databases, routers = {"default": primary | {"ATOMIC_REQUESTS": True}}, []
    if "REPLICA_PORT" in os.environ:
        databases["replica"] = primary | {"PORT": os.environ["REPLICA_PORT"]}
        routers.append(ReplicaRouter())
    settings.configure(
        DATABASES=databases,
        DATABASE_ROUTERS=routers,
        INSTALLED_APPS=["bank"],
        ROOT_URLCONF=__name__,
        SECRET_KEY="test",
    )
    django.setup()
    urlpatterns.append(path("<int:account_id>", import_module("bank.example").deposit))

    def post(account: int, amount: int) -> None:
        assert Client().post(f"/{account}", {"amount": amount}).status_code == 204

    return post


def through_asyncio() -> Callable[[int, int], None]:
    example, loop = import_module("bank.example"), asyncio.new_event_loop()
    return lambda account, amount: loop.run_until_complete(example.deposit(str(uuid4()), account, amount))


if "django" in sys.argv:
    deposit = through_django()
elif "asyncio" in sys.argv:
    deposit = through_asyncio()
else:
    deposit = import_module("bank.example").deposit
print("=> ready", flush=True)
for line in sys.stdin:
    try:
        deposit(int(line), 1)
    except Exception as error:
        print("=>", repr(error), flush=True)
    else:
        print("=> ok", flush=True)
