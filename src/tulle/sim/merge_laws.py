"""Checks the CRDT laws: the result of merging gossip depends neither on order nor on repetition.

It merges the states of all daemons twice, once in order and once shuffled with repetitions, and compares the
results.
"""

from collections.abc import Sequence
from random import Random

from tulle.instant import Instant
from tulle.ipam.merge import RingMismatch, repairing_merge
from tulle.ipam.ring import Ring
from tulle.mesh.peer_summary import PeerSummary
from tulle.mesh.peername import PeerName
from tulle.mesh.topology.topology import Topology
from tulle.names.nameserver import Nameserver
from tulle.sim.daemon import Daemon
from tulle.sim.settings import DOMAIN

BYSTANDER = PeerName(0xFFFF_FFFF_FFF0)
"""A peer without data of its own that receives everything."""


def order_dependence(daemons: Sequence[Daemon], rng: Random, now: Instant) -> str:
    """Check the topology, the IPAM ring and the DNS names. Returns the first problem, or ""."""
    order = list(daemons)
    again = [*order, *rng.sample(order, len(order))]  # each daemon twice
    rng.shuffle(again)
    # Each function merges the daemons' states in the given order, and returns a value to compare.
    for what, merged in (("the topology", _topology), ("the ring", _ring), ("the names", _names)):
        if merged(order, now) != merged(again, now):
            return f"{what} depends on the order of the messages"
    return ""


def _topology(daemons: Sequence[Daemon], now: Instant) -> object:
    topology = Topology(PeerSummary(BYSTANDER, "bystander", uid=1, version=0, short_id=None, connections=()))
    for daemon in daemons:
        topology.merge(daemon.node.mesh.peers().values())
    return dict(topology.peers)


def _ring(daemons: Sequence[Daemon], now: Instant) -> object:
    rings = [daemon.ipam.ring for daemon in daemons if daemon.ipam.ring.entries]
    merged: Ring | None = None
    for ring in rings:
        try:
            merged = ring if merged is None else repairing_merge(merged, ring)[0]
        except RingMismatch:
            return None  # bootstrapped twice, which ``invariants`` checks
    return merged and [(entry.token, entry.peer, entry.version) for entry in merged.entries]


def _names(daemons: Sequence[Daemon], now: Instant) -> object:
    names = Nameserver(BYSTANDER, DOMAIN)
    # A nameserver holds back the entries of unknown peers, so make all origins known.
    names.known_peers({entry.key.origin for daemon in daemons for entry in daemon.names.entries()})
    for daemon in daemons:
        for payload in daemon.names.encode_all("weave", now):
            names.merge("weave", payload, daemon.name, broadcast=False, now=now)
    return names.entries()
