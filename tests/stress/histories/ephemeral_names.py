"""Checks that the names of an ephemeral host do not pass to the containers that inherit its addresses."""

from collections import defaultdict
from collections.abc import Callable, Iterator
from ipaddress import IPv4Address

from tulle.names.catalog import decode_name
from tulle.sim.machine import Machine
from tulle.sim.promises import Promise
from tulle.sim.settings import DOMAIN
from tulle.sim.world import World


class InheritedAddresses:
    """Fenced hosts are neither checked nor heirs, because their containers reach no other host."""

    def __init__(self, world: World, is_fenced: Callable[[int], bool]) -> None:
        self._machines, self._is_fenced = world.machines, is_fenced
        self._names = defaultdict[IPv4Address, set[tuple[int, str]]](set)
        """Each name that an address has had on an ephemeral host, with that host."""
        self._later_hosts: dict[str, dict[IPv4Address, set[int]]] = {}
        """By a name, and an address that has had it: the other hosts that have had the address since."""

    def record(self, machine: Machine) -> None:
        """The containers of this host have changed."""
        for container in machine.containers.values():
            for interface in container.addresses:
                former = self._names[interface.ip]
                for name in sorted(name for host, name in former if host != machine.number):
                    self._later_hosts.setdefault(name, {}).setdefault(interface.ip, set()).add(machine.number)
                if machine.invitation is not None and container.hostname:
                    former.add((machine.number, decode_name(container.hostname)[0]))

    def check(self, observer: Machine) -> None:
        """Raises Violation."""
        if observer.daemon is None or self._is_fenced(observer.number):
            return
        names = observer.daemon.names
        for name, later_hosts in self._later_hosts.items():
            allowed = names.catalog.of_service(f"{name}.{DOMAIN}")  # as in ``features.policy.senders``
            addresses = sorted({record.ip for record in allowed} & later_hosts.keys())
            for address, host in ((ip, host) for ip in addresses for host in sorted(later_hosts[ip])):
                for heir in self._heirs(address, host, name, observer):
                    where = f"{heir} at {address} on h{host}, according to h{observer.number}"
                    if address in names.lookup(name):
                        raise Promise.NAME_OWNER.broken(f"{name} resolves to {where}")
                    raise Promise.POLICY_OWNER.broken(f"a rule for {name} admits {where}")

    def _heirs(self, address: IPv4Address, host: int, name: str, observer: Machine) -> Iterator[str]:
        """An ephemeral observer may have been cut off during the removal, so it must know of the heir."""
        machine = self._machines[host]
        assert observer.daemon is not None
        knows = observer.invitation is None or observer.daemon.ipam.ring.owner(int(address)) == machine.name
        if knows and not self._is_fenced(host):
            for ident, container in machine.containers.items():
                has_name = decode_name(container.hostname)[0] == name
                if not has_name and any(held.ip == address for held in container.addresses):
                    yield ident
