"""The type of a problem that ``tulle status`` reports, with its code and its remedy."""

from collections import Counter
from collections.abc import Iterable

import msgspec

from tulle.problems.catalog import Code


class Problem(msgspec.Struct, frozen=True):
    """Something that needs an operator's attention.

    - ``facts``: what is wrong, with names and numbers.
    - ``remedy``: what to do in this case. If it is empty, the code's remedy in the catalog applies.
    - ``hosts``: the peer IDs of the hosts that the problem is about. ``status`` uses them to find another
      problem about the same hosts that causes this problem.
    - ``topic``: set it if several hosts describe one problem in different words, for example to the name of a
      split network. ``status`` shows problems with the same code and topic only once.
    """

    code: Code
    facts: str
    remedy: str = ""
    hosts: tuple[str, ...] = ()
    topic: str = ""

    def __str__(self) -> str:
        """One line. A semicolon precedes the remedy, unless the facts end with their own punctuation."""
        if not self.remedy:
            return self.facts
        separator = " " if self.facts.endswith((".", ":")) else "; "
        return f"{self.facts}{separator}{self.remedy}"


def limited(problems: Iterable[Problem], limit: int, rest: str, remedy: str) -> list[Problem]:
    """Keep the first ``limit`` problems of each code, and replace that code's others by one summary.

    The summary reads "N more ``rest``", and has this ``remedy``. The limit applies to each code separately,
    so that many problems of one code cannot hide another code.
    """
    counts = Counter[Code]()
    shown = []
    for problem in problems:
        counts[problem.code] += 1
        if counts[problem.code] <= limit:
            shown.append(problem)
    return shown + [
        Problem(code, f"{count - limit} more {rest}", remedy)
        for code, count in counts.items()
        if count > limit
    ]
