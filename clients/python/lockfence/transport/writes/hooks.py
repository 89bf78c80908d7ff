"""Hooks in the user's pool, through which a fenced write supervises its connection.

They are attributes of single objects: no class of the driver changes. Any other command passes them unchanged.
"""

from __future__ import annotations

import weakref
from collections.abc import Callable, Sequence
from contextvars import ContextVar
from functools import partial
from types import CoroutineType
from typing import Any

from ..coroutines import complete
from ..private import is_mock

supervisor: ContextVar[Sequence[object]] = ContextVar("lockfence_write", default=())
"""Holds the write that this thread or task is sending, which has a method `on_…` for each hook.

The write empties the list at its end, because connections and tasks that began meanwhile keep a copy of the context.
"""

MARK = "_lockfence_is_hooked"
POOL = {"get_connection": "on_get_connection", "make_connection": "on_make_connection"}
SENTINELS = {"discover_master": "on_discover_master"}
ANY_CONNECTION = {"connect": "on_connect", "read_response": "on_read"}
CONNECTION = ANY_CONNECTION | {"send_command": "on_send_command"}
ASYNC_CONNECTION = ANY_CONNECTION | {"pack_command": "on_pack", "send_packed_command": "on_send"}
"""With asyncio, a cluster's node does not call `send_command`."""


def hook_pool(pool: Any, is_async: bool) -> None:
    _hook(pool, is_async, POOL)
    if manager := getattr(pool, "sentinel_manager", None):
        _hook(manager, is_async, SENTINELS)


def hook_connection(connection: Any, is_async: bool) -> None:
    _hook(connection, is_async, ASYNC_CONNECTION if is_async else CONNECTION)


def hook_node(node: Any) -> None:
    """With asyncio, a cluster's node is its own pool, and takes no new attributes."""
    if not isinstance(node.connection_class, partial):
        node.connection_class = partial(_hooked_connection, node.connection_class)
        for connection in node._connections:
            hook_connection(connection, is_async=True)


def _hooked_connection(kind: Callable[..., object], **settings: object) -> object:
    connection = kind(**settings)
    hook_connection(connection, is_async=True)
    return connection


def _hook(target: Any, is_async: bool, handlers: dict[str, str]) -> None:
    own = vars(target)
    if MARK in own:
        for name in handlers:
            if name not in own:  # a test's patch has ended, and has deleted the hook that was put on top of it
                own.setdefault(name, _hooked(target, name, handlers[name], is_async, None))
    elif not is_mock(target):
        hooks = {name: _hooked(target, name, handler, is_async, own.get(name)) for name, handler in handlers.items()}
        if MARK not in own:  # else another thread was faster
            own.update(hooks, **{MARK: True})


def _hooked(target: Any, name: str, handler: str, is_async: bool, own: Any) -> Callable[..., object]:
    # A weak reference, so that a connection still closes as soon as the program drops it.
    reference = weakref.ref(target)

    def method(*arguments: object, **options: object) -> object:
        this, writes, original = reference(), supervisor.get(), own
        if original is None:
            original = getattr(type(this), name)
            with_self = getattr(original, "__get__", None)  # a mock has none
            original = with_self(this) if with_self else original
        if not writes:
            return original(*arguments, **options)
        handled = getattr(writes[0], handler)(this, partial(original, *arguments, **options), *arguments)
        return complete(handled) if not is_async and isinstance(handled, CoroutineType) else handled

    return method
