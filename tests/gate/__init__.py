"""Which slow tests the gate of ``.ci/run`` has. The others run in its nightly steps.

``required.txt`` is written by hand, and ``by_coverage.txt`` by ``make choose-gate``. Each line is a file,
a test or one case of a test, relative to ``tests``.
"""

from collections.abc import Set
from pathlib import Path

REQUIRED = Path(__file__).with_name("required.txt")
BY_COVERAGE = Path(__file__).with_name("by_coverage.txt")


def read_entries(*lists: Path) -> set[str]:
    lines = (line.partition("#")[0].strip() for file in lists for line in file.read_text().splitlines())
    return set(filter(None, lines))


def is_listed(node_id: str, entries: Set[str]) -> bool:
    case = node_id.removeprefix("tests/")
    return not entries.isdisjoint({case, case.partition("[")[0], case.partition("::")[0]})
