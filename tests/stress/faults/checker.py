"""Checks the promises: first in the kernel and the containers, and only then in the daemons."""

import contextlib
import itertools
import json
import select
import socket
import time
from collections import Counter
from collections.abc import Sequence
from ipaddress import IPv4Address

from lab import Host
from lab.partial_mesh import under_load
from lab.wait import wait_until
from stress.faults.cluster import DATAGRAMS, Box, Cluster
from stress.faults.new_connections import NewConnections
from stress.faults.open_connections import OpenConnections
from tulle.sim.promises import REPAIR

SETTLED_WITHIN = 40.0
"""Seconds in which names, connections and status are right everywhere."""

_EVERY = 0.25


class Checker:
    """Checks a cluster after each heal. ``slowest``: the longest that any pair was apart after one."""

    def __init__(self, cluster: Cluster, cleanup: contextlib.ExitStack) -> None:
        self._cluster = cluster
        self._new = NewConnections(cluster)
        self._open = OpenConnections(cluster, self._new.client, self._new.sites[-1], cleanup)
        self.slowest = 0.0

    def check(self, apart_since: float | None = None, limit: float = REPAIR) -> None:
        """``apart_since``: when a fault began that separates hosts, if one did. ``limit``: seconds until all
        containers must reach each other. Raises AssertionError."""
        self.check_pairs([self._cluster.hosts], limit)
        self._check_addresses()
        self._cluster.wait_for_daemons()
        self._cluster.wait_connected(SETTLED_WITHIN)
        wait_until(self._names_are_right, SETTLED_WITHIN, "names", interval=0.5)
        apart = 0.0 if apart_since is None else time.monotonic() - apart_since
        wait_until(self._status_is_right, SETTLED_WITHIN, "status", interval=0.5)
        with self._new.serving():
            wait_until(self._new.are_right, SETTLED_WITHIN, "ports, rules and gateways", interval=0.5)
        self._open.check(apart)
        self._check_addresses()
        self._check_logs()

    def _check_addresses(self) -> None:
        """Each container has what its user was told, and no two have the same."""
        found = {box.name: [one.ip for one in box.container.addresses()] for box in self._cluster.boxes}
        for box in self._cluster.boxes:
            assert found[box.name] == [box.address], (
                f"{box.name} was told {box.address}, has {found[box.name]}"
            )
        twice = [one for one, times in Counter(itertools.chain(*found.values())).items() if times > 1]
        assert not twice, f"more than one container has {twice}"

    def check_pairs(self, sides: Sequence[Sequence[Host]], limit: float) -> None:
        """Datagrams from each container to each other one of its network and side, until one has arrived.

        Its broadcasts reach these, too, but no container of another network.
        """
        began = time.monotonic()
        pairs = {
            (one.name, other.name)
            for side in sides
            for one, other in itertools.permutations(self._cluster.boxes, 2)
            if one.network == other.network and one.host in side and other.host in side
        }
        with contextlib.ExitStack() as sockets:  # an open socket would keep a container from ending
            receivers = {box.name: sockets.enter_context(_receiver(box)) for box in self._cluster.boxes}
            missing = self._unheard(receivers, pairs, began + under_load(limit))
        self.slowest = max(self.slowest, time.monotonic() - began)
        assert not missing, (
            f"{len(missing)} pairs do not reach each other in time: {self._described(missing)}"
        )

    def _unheard(
        self, receivers: dict[str, socket.socket], missing: set[tuple[str, str]], deadline: float
    ) -> set[tuple[str, str]]:
        """The pairs that have not reached each other when the time is over."""
        by_descriptor = {receiver.fileno(): name for name, receiver in receivers.items()}
        network = {box.name: box.network for box in self._cluster.boxes}
        address = {box.name: str(box.address) for box in self._cluster.boxes}
        while missing:
            for here in receivers:
                receivers[here].sendto(f"{here} all".encode(), ("255.255.255.255", DATAGRAMS))
            for here, there in missing:
                with contextlib.suppress(OSError):
                    receivers[here].sendto(f"{here} {there}".encode(), (address[there], DATAGRAMS))
            pause = time.monotonic() + _EVERY
            while missing and (left := pause - time.monotonic()) > 0:
                for receiver in select.select(list(receivers.values()), [], [], left)[0]:
                    with contextlib.suppress(OSError):
                        here, _, there = receiver.recv(100).decode().partition(" ")
                        listener = by_descriptor[receiver.fileno()]
                        assert network[here] == network[listener], (
                            f"{listener} hears {here} of another network"
                        )
                        if there == listener:
                            missing.discard((here, there))
            if time.monotonic() > deadline:
                break
        return missing

    def _described(self, missing: set[tuple[str, str]]) -> str:
        where = {box.name: f"{box.name} on {box.host.short}" for box in self._cluster.boxes}
        return ", ".join(f"{where[here]} -> {where[there]}" for here, there in sorted(missing)[:12])

    def _names_are_right(self) -> bool:
        for host in self._cluster.hosts:
            for box in self._cluster.boxes:
                known = host.knows(box.full_name)
                assert known == {box.address}, f"{host.short} knows {box.name} as {known}"
            for name in self._cluster.removed[-10:]:
                assert not host.knows(name), f"{host.short} still knows {name}"
        return True

    def _status_is_right(self) -> bool:
        """What each host says of its own containers, and of its addresses."""
        for host in self._cluster.hosts:
            report = host.report()
            mine = {box.address for box in self._cluster.boxes if box.host is host}
            assert len(report["Router"]["Peers"]) == self._cluster.size, report["Router"]["Peers"]
            held = {
                one["containerid"]: one["addrs"] for one in json.loads(host.http("GET", "/ip")[1])["owned"]
            }
            expected = {box.container.reference for box in self._cluster.boxes if box.host is host}
            assert held.keys() == expected, f"{host.short} has {expected}, and {held} in use"
            shown = {IPv4Address(word.partition("/")[0]) for line in host.view("ps").splitlines()
                     for word in line.split() if word.count(".") == 3}  # fmt: skip
            assert shown == mine, f"ps on {host.short} shows {shown}, there are {mine}"
        return True

    def _check_logs(self) -> None:
        for host in self._cluster.hosts:
            text = host.log.read_text(errors="replace")
            at = max(text.find("Traceback"), text.find("internal error"))
            assert at < 0, f"{host.short} logged:\n{text[max(0, at - 500) : at + 3000]}"


def _receiver(box: Box) -> socket.socket:
    receiver = box.container.socket()
    receiver.setblocking(False)
    receiver.setsockopt(socket.SOL_SOCKET, socket.SO_BROADCAST, 1)
    (interface,) = {name for _, name in box.container.inside(socket.if_nameindex)} - {"lo"}
    receiver.setsockopt(socket.SOL_SOCKET, socket.SO_BINDTODEVICE, interface.encode())
    receiver.bind(("", DATAGRAMS))
    return receiver
