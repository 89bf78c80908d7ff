"""The order in which the clients of a lock queue at the servers. It is the same in all languages."""

from __future__ import annotations

from functools import lru_cache

FNV_OFFSET = 0xCBF29CE484222325
FNV_PRIME = 0x100000001B3
MASK = 2**64 - 1


@lru_cache(maxsize=1024)
def rank(lock: bytes, server: str) -> int:
    """FNV-1a over both names, then the finalizer of SplitMix64. The lowest comes first."""
    value = FNV_OFFSET
    for byte in lock + b"\xff" + server.encode():
        value = (value ^ byte) * FNV_PRIME & MASK
    value = (value ^ value >> 30) * 0xBF58476D1CE4E5B9 & MASK
    value = (value ^ value >> 27) * 0x94D049BB133111EB & MASK
    return value ^ value >> 31
