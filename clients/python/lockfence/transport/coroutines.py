"""The API is written once, as coroutines. For threads they block and never suspend, so they need no event loop."""

import asyncio
import inspect
import sys
from collections.abc import Callable, Coroutine
from typing import Any, TypeVar

T = TypeVar("T")
F = TypeVar("F", bound=Callable[..., Coroutine[Any, Any, Any]])


def complete(coroutine: Coroutine[Any, Any, T]) -> T:
    try:
        coroutine.send(None)
    except StopIteration as stop:
        result: T = stop.value
        return result
    coroutine.close()
    raise TypeError("a client or connection for asyncio needs the locks of lockfence.asyncio")


def marked_as_async(function: F) -> F:
    """For a plain function that returns a coroutine, so that a mock of it can be awaited too."""
    if sys.version_info >= (3, 12):
        return inspect.markcoroutinefunction(function)
    vars(function)["_is_coroutine"] = vars(asyncio.coroutines)["_is_coroutine"]
    return function


def resolved(value: Any) -> Any:
    """Await it for the result of a call on a client of either kind."""
    return value if hasattr(value, "__await__") else _ready(value)


async def _ready(value: T) -> T:
    return value
