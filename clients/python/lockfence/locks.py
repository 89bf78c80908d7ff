"""Released names, for programs that import them from here."""

from .deprecated import Answers, finish, is_final
from .errors import LockLost, NoQuorum
from .factory import BaseLockfence
from .fence import Fence
from .lock import BaseLock
from .options import OnLost, new_owner

__all__ = [
    "Answers",
    "BaseLock",
    "BaseLockfence",
    "Fence",
    "LockLost",
    "NoQuorum",
    "OnLost",
    "finish",
    "is_final",
    "new_owner",
]
