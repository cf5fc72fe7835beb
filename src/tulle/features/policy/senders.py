"""Resolves the DNS names in allow rules to addresses.

It writes two eBPF maps: the addresses whose names are known, and the MAC addresses of hosts. While containers
here have a policy, it also keeps a snapshot of other hosts' names on disk, so that a crash of this daemon
does not cut off a client whose own daemon is down.
"""

import time
from collections.abc import Callable
from ipaddress import IPv4Address
from itertools import islice

from tulle.core.node.runner import now
from tulle.host.maps.policy import PolicyMaps
from tulle.mesh.peername import bridge_mac
from tulle.names.hostname import ONE_OFF, is_hostname, wire_form
from tulle.names.short_names import short_name
from tulle.names.visible import UNHEALTHY
from tulle.networks.container_reference import CLIENT, EXPOSED_HOST, EXTERNAL
from tulle.networks.mac_address import mac_bytes
from tulle.networks.network import Network
from tulle.networks.zones import zone_of
from tulle.node.node import Node
from tulle.resources.policy import OUTSIDE

DEBOUNCE = 1.0
"""Seconds after the last new name of an address until all count as known: they arrive one by one."""
_BATCH_SIZE = 5000
"""Addresses that are written to the kernel in one step."""
_PREFIXES = ("", f"{UNHEALTHY}.", f"{ONE_OFF}.", f"{UNHEALTHY}.{ONE_OFF}.")
"""A name in a rule also stands for containers that are not ready, and for one-off containers."""
_SNAPSHOT_PAUSE, _SNAPSHOT_PAUSE_PER_NAME = 1.0, 0.005
"""Minimum seconds between two snapshots. Each one writes all names, so large clusters save less often."""


class Senders:
    """Follows the names of all hosts while containers here have rules."""

    def __init__(self, node: Node, pump: Callable[[], None]) -> None:
        """``pump`` has the node write what there is to save."""
        self._node, self._pump = node, pump
        self._unreconciled: dict[int, float] = {}
        """When the names of each address have changed, the latest last."""
        self._maps: PolicyMaps | None = None
        self._snapshot_generation = -1
        self._next_snapshot = 0.0

    @property
    def are_incomplete(self) -> bool:
        """Whether other hosts may have names that this host has not heard of since its start."""
        return self._node.names is not None and self._node.names.is_learning

    def short(self, name: str) -> str:
        """A name without the domain. A one-off container gets the name of its service."""
        domain = self._node.names.domain if self._node.names is not None else ""
        return short_name(name, domain).lower().removeprefix(f"{ONE_OFF}.")

    def addresses(self, network: Network, name: str) -> set[int]:
        """The addresses of all containers with this name on a network, healthy or not."""
        names, networks, short = self._node.names, self._node.networks, self.short(name)
        if names is None:
            return set()
        zones = ("", f".{zone_of(network.name)}") if network.isolated else ("",)
        forms = [f"{prefix}{short}{zone}.{names.domain}" for prefix in _PREFIXES for zone in zones]
        keys = [key for form in filter(is_hostname, forms) for key in names.directory.named(wire_form(form))]
        if networks is None or not network.isolated:
            return {key.address for key in keys}
        foreign_hosts = networks.foreign_hosts(network)
        return {key.address for key in keys if key.ip in network.range and key.origin not in foreign_hosts}

    def is_outside(self, network: Network, address: int) -> bool:
        """Whether the packets of this address come from a host: it belongs to a VPN client, to a host after
        ``expose``, or to a machine that ``dns-add`` has named."""
        names, networks = self._node.names, self._node.networks
        keys = names.directory.at(address) if names is not None else []
        on_other_network = (
            networks.foreign_hosts(network) if networks is not None and network.isolated else ()
        )
        return any(
            key.container.startswith(CLIENT)
            or key.container == EXPOSED_HOST
            or (key.container == EXTERNAL and key.ip not in network.range)
            for key in keys
            if key.origin not in on_other_network
        )

    def rule_for(self, network: Network, address: IPv4Address | None, from_host: bool) -> str:
        """How a rule would name a sender. Empty for a container without an IPv4 address."""
        if from_host and (address is None or not self.is_outside(network, int(address))):
            return OUTSIDE
        return "" if address is None else self.name_at(network, address) or str(address)

    def name_at(self, network: Network, address: IPv4Address) -> str:
        """The shortest name with which a rule can allow this address; "" if it has none."""
        names = self._node.names
        keys = names.directory.at(int(address)) if names is not None else []
        found = {short_name(self.short(key.hostname), "", network.name) for key in keys}
        right = (
            dns_name
            for dns_name in found
            if dns_name[:1] != "_" and int(address) in self.addresses(network, dns_name)
        )
        return min(right, key=lambda dns_name: (len(dns_name), dns_name), default="")

    def follow(self, maps: PolicyMaps) -> None:
        """Notice changes of names from now on."""
        names = self._node.names
        if names is not None and (names.directory.changes is None or maps is not self._maps):
            self._maps = maps  # a data path that was created again can have empty maps
            names.directory.changes = names.directory.changes or set()
            there = [*maps.named, *names.directory.named_addresses()]
            self._unreconciled = dict.fromkeys(there, time.monotonic())

    def changed_names(self, maps: PolicyMaps) -> set[str]:
        """The names whose addresses may have changed since the last call, in all forms that rules have,
        and these addresses."""
        changes = self._node.names.directory.changes if self._node.names is not None else None
        found: set[str] = set()
        while changes:
            key = changes.pop()
            self._unreconciled.pop(key.address, None)
            self._unreconciled[key.address] = time.monotonic()
            short = self.short(key.hostname)
            found.update((short, short.rpartition(".")[0], str(key.ip)))
            maps.set_named(key.address, False)
        return found

    def reconcile(self, maps: PolicyMaps) -> None:
        """Tell the kernel which senders are known by now, and which are hosts. Raises OSError."""
        maps.set_hosts({mac_bytes(bridge_mac(peer)) for peer in self._node.mesh.peers()})
        self.follow(maps)
        self._save_snapshot()
        names, limit = self._node.names, time.monotonic() - DEBOUNCE
        for address, since in list(islice(self._unreconciled.items(), _BATCH_SIZE)):
            if names is None or names.is_learning or since > limit:
                return
            del self._unreconciled[address]
            maps.set_named(address, bool(names.directory.at(address)))

    def _save_snapshot(self) -> None:
        names = self._node.names
        if names is None or names.is_learning or names.generation == self._snapshot_generation:
            return
        if time.monotonic() >= self._next_snapshot:
            self._snapshot_generation = names.generation
            pause = _SNAPSHOT_PAUSE + names.save_snapshot(now()) * _SNAPSHOT_PAUSE_PER_NAME
            self._next_snapshot = time.monotonic() + pause
            self._pump()

    def stop(self, maps: PolicyMaps) -> None:
        """No container here has rules any more."""
        if self._node.names is not None:
            self._node.names.directory.changes = None
            self._node.names.drop_snapshot()
            self._snapshot_generation = -1
            self._pump()
        self._unreconciled.clear()
        for address in list(maps.named):
            maps.set_named(address, False)
