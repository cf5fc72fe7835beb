"""Reports the packet marks (fwmark) of other software that tulle's routing rules mistake for tulle's marks.

tulle's rules compare only some bits of a mark. If another process's mark has the same value in these bits,
its packets are routed to tulle's bridge. A VPN, for example, then loses its tunnel.
"""

import asyncio
from collections.abc import Callable, Iterable

from tulle.host.netlink.requests import Rtnl
from tulle.host.reconcile.objects import KernelObject
from tulle.host.reconcile.reconciler import Difference
from tulle.host.reconcile.routing_rules import RoutingRules
from tulle.problems import Code, Problem


class MarkConflicts:
    """A ``Part`` of the reconciler that only observes: ``differences`` reads the host's routing rules at each
    complete check, but never returns anything to repair. ``problems`` has the result.

    ``describe`` returns the kernel objects that tulle wants, including its routing rules.
    """

    def __init__(self, describe: Callable[[], Iterable[KernelObject]]) -> None:
        self._describe = describe
        self._masks: dict[int, int] = {}
        """For each conflicting mark, the mask of tulle's rule that matches it."""

    async def differences(self, complete: bool) -> list[Difference]:
        if complete:
            rules = [each for each in self._describe() if isinstance(each, RoutingRules)]
            self._masks = await asyncio.to_thread(_captured_marks, rules)
        return []

    def problems(self) -> list[Problem]:
        return [
            Problem(
                Code.MARK_CONFLICT,
                f"another process has the mark {mark:#x} in `ip rule list`, and tulle routes packets with"
                " that mark to containers",
                f"give that process a mark without the bits {mask:#x}",
            )
            for mark, mask in sorted(self._masks.items())
        ]


def _captured_marks(rule_sets: Iterable[RoutingRules]) -> dict[int, int]:
    with Rtnl() as rtnl:
        return {mark: mask for rules in rule_sets for mark, mask in rules.captured_marks(rtnl)}
