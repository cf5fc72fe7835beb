"""Prunes broadcast trees, so that multicast frames go only towards the hosts with members of their group.

A *selective* host has gossiped the groups that it wants. A *listener* is a host that may want some group:
every host except the selective ones with an empty list.

A *branch* is all hosts behind one of our children in one source's tree. Before the kernel copies a frame to a
child, it looks up the branch of (source, child), and then checks whether (branch, group) is listed.

A branch is identified by a digest of its listeners. So trees with the same listeners behind a child share
their entries, and old entries can never apply to a branch that has changed.

A child without a branch in the tables receives everything. That is the case if the groups of any host behind
it are unknown: a Weave Net peer, a new host, or a host whose daemon is down.
"""

from collections.abc import Iterator, Mapping, Sequence
from functools import lru_cache
from hashlib import blake2b
from typing import NamedTuple, NewType

import msgspec

from tulle.datapath.multicast.record import Group, Interest
from tulle.datapath.outages import Outage
from tulle.datapath.tables import ShortId, Tables
from tulle.mesh.peername import PeerName, name_bytes
from tulle.mesh.topology.broadcast_trees import BroadcastTrees

Branch = NewType("Branch", int)
"""The 64-bit id of a branch."""

_NOBODY: frozenset[PeerName] = frozenset()

MAX_BRANCHES = 65536
MAX_LISTENING = 65536
"""Limits for ``branches`` and ``listening`` in ``GroupTables``; branches beyond them receive everything."""


class TreeChild(NamedTuple):
    """One of our children in the tree of a source."""

    source: ShortId
    child: ShortId


class GroupTables(msgspec.Struct, frozen=True):
    """The kernel's two tables: the branch of each child that is pruned, and the groups of each branch."""

    branches: Mapping[TreeChild, Branch] = msgspec.field(default_factory=dict)
    listening: frozenset[tuple[Branch, Group]] = frozenset()


def prune(
    tables: Tables,
    owners: Mapping[ShortId, PeerName],
    trees: BroadcastTrees,
    outages: Sequence[Outage],
    interests: Mapping[PeerName, Interest],
) -> GroupTables:
    """Compute the kernel's multicast tables for the trees in ``tables``.

    ``tables.trees`` has our children in each tree by short id, as the kernel uses them. ``trees`` has the
    complete trees by peer ID, and so tells which hosts are behind a child.

    ``owners``: the peers with a daemon, by short id. ``outages``: the hosts without a daemon. ``interests``:
    the groups that each peer has gossiped.
    """
    if any(host.name is None for host in outages):
        return GroupTables()  # without its peer ID, it is unknown in which branches the host is
    selective = frozenset(name for name, interest in interests.items() if not interest.everything)
    if not selective:
        return GroupTables()
    without_groups = {name for name in selective if not interests[name].groups}
    listeners = frozenset(owners.values()) - without_groups
    branch_ids: dict[frozenset[PeerName], Branch | None] = {}  # by listeners; None: it cannot be pruned
    branches: dict[TreeChild, Branch] = {}
    listening: set[tuple[Branch, Group]] = set()
    # ``behind_child``: the listeners in the child's branch.
    for child_key, behind_child in _tree_children(tables, owners, trees, outages, listeners):
        if behind_child not in branch_ids:
            branch = branch_of(behind_child)
            wanted = {
                (branch, group) for name in behind_child & selective for group in interests[name].groups
            }
            all_are_selective = behind_child <= selective
            is_prunable = all_are_selective and len(listening) + len(wanted) <= MAX_LISTENING
            branch_ids[behind_child] = branch if is_prunable else None
            if is_prunable:
                listening |= wanted
        branch_id = branch_ids[behind_child]
        if branch_id is not None and len(branches) < MAX_BRANCHES:
            branches[child_key] = branch_id
    return GroupTables(branches, frozenset(listening))


@lru_cache(maxsize=4096)
def branch_of(peers: frozenset[PeerName]) -> Branch:
    """The id of the branch with these listeners, the same on every host."""
    digest = blake2b(b"".join(map(name_bytes, sorted(peers))), digest_size=8).digest()
    return Branch(int.from_bytes(digest, "big"))


def _tree_children(
    tables: Tables,
    owners: Mapping[ShortId, PeerName],
    trees: BroadcastTrees,
    outages: Sequence[Outage],
    listeners: frozenset[PeerName],
) -> Iterator[tuple[TreeChild, frozenset[PeerName]]]:
    """Yield each of our children in the tree of each live source, with the listeners behind that child.

    A child is left out if a host without a daemon is behind it, because that host must get everything.
    """
    listeners_behind = trees.behind_children(listeners)  # by source and child
    # A host without a daemon is a leaf below one of its former neighbours.
    children_toward_outages = trees.children_toward_leaves(host.neighbours for host in outages)  # by source
    for source, tree in sorted(tables.trees.items()):
        name = owners.get(source)
        if name is None or not tree.children:
            continue
        prunable = frozenset(trees.position(name).children).difference(children_toward_outages.get(name, ()))
        by_child = listeners_behind.get(name, {})
        for child, _ in tree.children:
            peer = owners.get(child)
            if peer in prunable:
                yield TreeChild(source, child), by_child.get(peer, _NOBODY)
