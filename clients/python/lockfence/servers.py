"""Released names, for programs that import them from here."""

from .deprecated import SILENCE, Answers, Servers, is_final, own_client, own_settings
from .transport.clients import KEEPALIVE

__all__ = ["KEEPALIVE", "SILENCE", "Answers", "Servers", "is_final", "own_client", "own_settings"]
