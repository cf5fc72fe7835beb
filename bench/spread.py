"""Merges separate runs of a part, so that each figure becomes a range."""

import statistics
from collections.abc import Sequence
from typing import Any, NamedTuple


class Spread(NamedTuple):
    """One figure in all runs. It is formatted as "0.94 to 0.98", or as one number if both ends are equal."""

    values: tuple[float, ...]

    def __format__(self, specification: str) -> str:
        low, high = (format(end(self.values), specification) for end in (min, max))
        return low if low == high else f"{low} to {high}"

    @property
    def median(self) -> float:
        return statistics.median(self.values)


def merge(runs: Sequence[Any]) -> Any:
    """The structure that all runs have, with a ``Spread`` for each number."""
    first = runs[0]
    if isinstance(first, dict):
        return {key: merge([run[key] for run in runs]) for key in first}
    if isinstance(first, list):
        return [merge(items) for items in zip(*runs, strict=True)]
    return first if isinstance(first, str | bool) else Spread(tuple(runs))
