"""Checks that no frame and no DNS answer crosses networks.

The data path tells networks apart by a number in their containers' MAC addresses, so frames are checked by
comparing these numbers. A *component* is a group of hosts that can reach each other. Each check returns a
description of the first violation, or "".

A machine's ``memberships`` have the isolated network of each container, and its address there.
"""

from collections.abc import Iterable, Sequence
from ipaddress import IPv4Address

from tulle.names.visible import View, Zone
from tulle.networks.mac_address import isolated_mac, network_of
from tulle.networks.network import Network
from tulle.networks.zones import zone_of
from tulle.sim.dns_client import resolve
from tulle.sim.machine import Machine

CHECKED_NAMES = 4
"""Number of names that a container of each network resolves on each host at a check."""


def isolation_problem(component: Sequence[Machine]) -> str:
    """The first violation between hosts that can reach each other; "" if there is none."""
    return _shared_numbers(component) or _wrong_answers(component) or _wrong_addresses(component)


def within_component(
    machine: Machine, component: Sequence[Machine], answer: Iterable[IPv4Address]
) -> set[IPv4Address]:
    """Remove from a DNS answer the addresses of hosts outside the component, where they are legitimate.

    That is so in two cases. A name without live containers resolves to the addresses on unreachable hosts, as
    a last resort. And a direct path between NAT sites outlasts the relay that connected their daemons, so the
    names on the other site still resolve.
    """
    assert machine.daemon is not None
    directory, inside = machine.daemon.names.directory, {other.name for other in component}
    addresses = set(answer)
    # ``at`` returns the live DNS records of an address, and ``resolving_to`` also the last-resort records.
    # A record's ``origin`` is its host.
    origins = {key.origin for address in addresses for key in directory.resolving_to(int(address))}
    all_are_outside = bool(origins) and origins.isdisjoint(inside)
    if all_are_outside and not any(directory.at(int(address)) for address in addresses):  # the last resort
        return set()
    # A simulation can replace VXLAN and its probes by the stub ``reach``, which sends no frames.
    simulates_frames = machine.daemon.reach is None
    if not simulates_frames:  # there are no direct paths
        return addresses
    # Keep each address that has a live record of a host that is not behind such a path.
    behind_direct_paths = machine.daemon.node.reachable - inside
    return {
        address
        for address in addresses
        if any(key.origin not in behind_direct_paths for key in directory.at(int(address)))
    }


def _shared_numbers(component: Sequence[Machine]) -> str:
    """Checks that no two networks have the same number in their MAC addresses, which separate them."""
    networks: dict[int, Network] = {}
    for machine in component:
        assert machine.daemon is not None
        for network, address in machine.memberships.values():
            number = network_of(isolated_mac(machine.daemon.networks.number(network), address))
            other = networks.setdefault(number, network)
            if other.id != network.id:
                return f"frames of the network {network.name} come to containers on {other.name}"
    return ""


def answer_from_other_network(machine: Machine) -> str:
    """Checks that no DNS answer has an address of another network, which must be true at all times."""
    assert machine.daemon is not None
    live = (entry.key.hostname for entry in machine.daemon.names.entries() if entry.live)
    hostnames = sorted({name.partition(".")[0] for name in live})[:CHECKED_NAMES]
    for network, client in machine.memberships.values():
        for hostname in hostnames:
            for address in _resolve(machine, network, client, hostname):
                if address not in network.range:
                    return f"h{machine.number} answers {hostname} on {network.name} with {address}"
    return ""


def _wrong_addresses(component: Sequence[Machine]) -> str:
    """Checks that every host knows, from advertisements, exactly the shared network's used addresses."""
    containers = (container for machine in component for container in machine.containers.values())
    wanted = {int(address) for container in containers for address in container.addresses}
    for machine in component:
        assert machine.daemon is not None
        blocks = machine.daemon.networks.hosts.blocks()
        # Each block is a bitmap of 256 addresses, beginning at ``first``.
        known = {
            first + number
            for first, block in blocks.items()
            for number in range(256)
            if block.bits[number // 8] & (1 << (number % 8))
        }
        if known != wanted:
            return (
                f"h{machine.number} knows {len(known)} addresses of containers, and there are {len(wanted)}"
            )
    return ""


def _wrong_answers(component: Sequence[Machine]) -> str:
    """Checks that DNS answers have all addresses on the client's own network, and no others."""
    by_network = _named_addresses(component)
    # Some names of every network, so that each client also asks for names that it must not resolve.
    hostnames = [name for _, names in sorted(by_network.items()) for name in sorted(names)[:CHECKED_NAMES]]
    for machine in component:
        one_client_per_network = {
            network.id: (network, address) for network, address in machine.memberships.values()
        }
        for network, client in one_client_per_network.values():
            for hostname in hostnames:
                wanted = by_network.get(network.id, {}).get(hostname, set())
                resolved = _resolve(machine, network, client, hostname)
                if within_component(machine, component, resolved) != wanted:
                    return f"h{machine.number} answers {hostname} on {network.name} with {sorted(resolved)}"
    return ""


def _named_addresses(component: Sequence[Machine]) -> dict[str, dict[str, set[IPv4Address]]]:
    """The containers' addresses on isolated networks, by network ID and DNS name."""
    by_network: dict[str, dict[str, set[IPv4Address]]] = {}
    for machine in component:
        for ident, hostname, _ in machine.named:
            if ident in machine.memberships:
                network, address = machine.memberships[ident]
                by_network.setdefault(network.id, {}).setdefault(hostname, set()).add(address)
    return by_network


def _resolve(machine: Machine, network: Network, client: IPv4Address, hostname: str) -> set[IPv4Address]:
    """Resolve a name as the container with the address ``client`` on this network would."""
    assert machine.daemon is not None
    # A view is what a client may resolve: here, only its own network's zone. The zone leaves out the hosts
    # that use an overlapping subnet for another network.
    foreign_hosts = frozenset(machine.daemon.networks.foreign_hosts(network))
    view = View(frozenset({Zone(zone_of(network.name), network.range, foreign_hosts)}), shared=False)
    machine.daemon.answers.set_views(machine.daemon.networks.subnets, {client: view})
    return set(map(IPv4Address, resolve(machine.daemon.answers, hostname, client.packed)))
