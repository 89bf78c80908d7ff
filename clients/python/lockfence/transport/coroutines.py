"""The API is written once, as coroutines. For threads they block and never suspend, so they need no event loop."""

from collections.abc import Coroutine
from typing import Any, TypeVar

T = TypeVar("T")


def complete(coroutine: Coroutine[Any, Any, T]) -> T:
    try:
        coroutine.send(None)
    except StopIteration as stop:
        result: T = stop.value
        return result
    coroutine.close()
    raise TypeError("a client or connection for asyncio needs the locks of lockfence.asyncio")


def resolved(value: Any) -> Any:
    """Await it for the result of a call on a client of either kind."""
    return value if hasattr(value, "__await__") else _ready(value)


async def _ready(value: T) -> T:
    return value
