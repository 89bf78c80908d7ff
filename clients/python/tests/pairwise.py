"""A few combinations of options that contain each possible pair of values."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from itertools import combinations
from typing import Any

Row = dict[str, Any]


def cover(options: Mapping[str, Sequence[Any]], is_possible: Callable[[Row], bool]) -> list[Row]:
    """`is_possible` also gets rows that lack some options."""
    values = [(name, value) for name, choices in options.items() for value in choices]
    missing = [pair for pair in combinations(values, 2) if pair[0][0] != pair[1][0] and is_possible(dict(pair))]
    rows = []
    while missing:
        row = dict(missing[0])
        for name, choices in options.items():
            if name not in row:
                candidates = filter(is_possible, [row | {name: value} for value in choices])
                row = max(candidates, key=lambda candidate: sum(_has(candidate, pair) for pair in missing))
        missing = [pair for pair in missing if not _has(row, pair)]
        rows.append({name: row[name] for name in options})
    return rows


def _has(row: Row, pair: Sequence[tuple[str, Any]]) -> bool:
    return all(each in row.items() for each in pair)
