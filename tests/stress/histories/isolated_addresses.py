"""Allocates addresses on isolated networks through windows and shares, like ``core.networks.addresses``.

A simulated container holds only the address that represents it in the ring. That request waits like any
other, so the monitor checks that the container starts.
"""

from collections import Counter
from dataclasses import dataclass
from ipaddress import IPv4Address, IPv4Network

from tulle.ipam.allocator import Allocator
from tulle.ipam.config import network_range
from tulle.networks.address_choice import Shares, Window
from tulle.networks.network import Network
from tulle.sim.operations import Operation
from tulle.sim.promises import Promise
from tulle.sim.world import World

_PAUSE = 0.5
"""Seconds between two attempts."""


@dataclass(frozen=True, slots=True)
class ComposeUp(Operation):
    """Each host with a daemon starts one container on a new isolated network."""

    project: str
    subnet: str

    def apply(self, world: World) -> None:
        project = _Project(world, Network(name=self.project, subnet=self.subnet))
        for machine in world.running():
            project.start(machine.number)


class _Project:
    def __init__(self, world: World, network: Network) -> None:
        self._world, self._name = world, network.name
        self._window = Window.of(network, world.settings.universe)
        self._shares = Shares.of(network, world.settings.universe)
        self._share_of: dict[int, IPv4Address] = {}
        """By host, unless its container has an address of the window."""

    def start(self, host: int) -> None:
        """Prefer the host's own part of the window, then its own shares, then another host's part."""
        machine, window = self._world.machines[host], self._window.ring
        assert machine.daemon is not None
        ipam, subnet = machine.daemon.ipam, window
        if not ipam.owned.has_free(window) and (share := self._own_share(ipam)) is not None:
            self._share_of[host], subnet = share
        machine.launch(self._ident(host), "", subnet=subnet)
        self._world.clock.call_after(_PAUSE, self._follow, host)

    def _follow(self, host: int) -> None:
        """While the window is out of reach, ask the reachable hosts for a share."""
        machine, shares, ident = self._world.machines[host], self._shares, self._ident(host)
        daemon = machine.daemon
        if daemon is None or all(request.ident != ident for request in machine.waiting.values()):
            self._check_unique()
            return
        if host not in self._share_of and daemon.ipam.is_out_of_reach(self._window.ring):
            if not daemon.ipam.owned.has_free(self._window.ring) and self._own_share(daemon.ipam) is not None:
                machine.cancel_request(ident)
                self.start(host)
                return
            size = shares.reserve.num_addresses // shares.count
            daemon.do(lambda: daemon.ipam.blocks.request(shares.reserve, size, daemon.now))
        self._world.clock.call_after(_PAUSE, self._follow, host)

    def _own_share(self, ipam: Allocator) -> tuple[IPv4Address, IPv4Network] | None:
        own = self._shares.of_owner(ipam.ring.owned_ranges(ipam.config.peer))
        return next(((address, piece) for address, piece in own if ipam.owned.has_free(piece)), None)

    def _check_unique(self) -> None:
        holders = Counter(
            self._share_of.get(host) or self._window.on_network(stand_in.ip).ip
            for host, machine in self._world.machines.items()
            if (container := machine.containers.get(self._ident(host))) is not None
            for stand_in in container.addresses
        )
        for address, count in holders.items():
            stand_ins = self._shares.piece(address) or IPv4Network(self._window.in_ring(address).ip)
            if count > 1 and not self._world.invariants.is_excused(network_range(stand_ins)):
                raise Promise.UNIQUE_ADDRESSES.broken(f"{count} containers on {self._name} have {address}")

    def _ident(self, host: int) -> str:
        return f"{self._name}-{host}"
