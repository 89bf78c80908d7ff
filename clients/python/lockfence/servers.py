"""A released import path."""

from .transport.servers import Servers

__all__ = ["Servers"]
