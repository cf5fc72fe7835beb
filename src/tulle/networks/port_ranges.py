"""Joins consecutive ports into ranges. Docker lists each port of a range, and there can be thousands."""

from collections.abc import Iterable
from typing import NamedTuple


class PortRange(NamedTuple):
    protocol: str
    first: int
    last: int


PortRanges = tuple[PortRange, ...]


def port_ranges(ports: Iterable[tuple[str, int]]) -> PortRanges:
    """Join ports, each given as (protocol, number), into the fewest ranges."""
    ranges: list[PortRange] = []
    for protocol, port in sorted(set(ports)):
        if ranges and (ranges[-1].protocol, ranges[-1].last + 1) == (protocol, port):
            ranges[-1] = ranges[-1]._replace(last=port)
        else:
            ranges.append(PortRange(protocol, port, port))
    return tuple(ranges)
