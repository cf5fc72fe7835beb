"""Writes the eBPF maps with which multicast frames go only towards hosts that want them (``multicast.h``).

Each host's frames are copied along its own broadcast tree. A *branch* is the set of hosts behind one child in
such a tree; ``datapath.multicast.pruning`` computes the branches. A child gets a copy only if its branch has
a listener for the frame's group.

- ``branches``: the branch of each pair of source host and child.
- ``listeners``: the pairs of branch and multicast group for which there is a listener.
- ``pruned_until``: the time at which both maps expire.
"""

import time

from tulle.datapath.multicast.pruning import Branch, GroupTables, TreeChild
from tulle.datapath.multicast.record import Group
from tulle.host.bpf.layout import TICK_SECONDS
from tulle.host.bpf.map import Layout, Map, fields, number

VALID = 60.0
"""Seconds for which the kernel uses these maps after the daemon's last ``confirm``. After that it floods all
multicast, because without a daemon it does not learn of new listeners on other hosts.
"""


def _listener(branch: int, group: bytes) -> tuple[Branch, Group]:
    return Branch(branch), Group(group)


BRANCHES = Layout("branches", fields("II", TreeChild), number("Q", Branch))
LISTENERS = Layout("listeners", fields("Q16s", _listener), number("B", int))
PRUNED_UNTIL = Layout("pruned_until", number("I", int), number("I", int))


class GroupMaps:
    """Keeps the three maps equal to a ``GroupTables``.

    At first, ``tables`` has a previous daemon's entries.
    """

    def __init__(
        self,
        branches: Map[TreeChild, Branch],
        listeners: Map[tuple[Branch, Group], int],
        pruned_until: Map[int, int],
    ) -> None:
        self._branches = branches
        self._listeners = listeners
        self._pruned_until = pruned_until
        self.tables = self._read()
        self._is_complete = True  # False after a write that failed halfway

    def _read(self) -> GroupTables:
        return GroupTables(dict(self._branches.items()), frozenset(key for key, _ in self._listeners.items()))

    def apply(self, tables: GroupTables) -> None:
        """Write these tables.

        No frame is lost meanwhile: new entries are written before old entries are removed, and a child
        without an entry in ``branches`` gets all multicast.
        """
        # After a failed write, only the kernel knows what the maps contain.
        old = self.tables if self._is_complete else self._read()
        self.tables, self._is_complete = tables, False
        for key in tables.listening - old.listening:
            self._listeners.set(key, 1)
        for tree_child, branch in tables.branches.items():
            if old.branches.get(tree_child) != branch:
                self._branches.set(tree_child, branch)
        for tree_child in old.branches.keys() - tables.branches.keys():
            self._branches.delete(tree_child)
        for key in old.listening - tables.listening:
            self._listeners.delete(key)
        self._is_complete = True
        self.confirm()

    def confirm(self) -> None:
        """Extend the validity of the maps; call it every few seconds.

        After a failed write, it expires them.
        """
        until = time.monotonic() + VALID if self._is_complete else 0
        self._pruned_until.set(0, int(until / TICK_SECONDS) & 0xFFFFFFFF)
