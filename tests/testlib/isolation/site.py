"""Hosts with each kind of container, a machine on their LAN, and the matrix between all of them."""

import json
import re
from collections import defaultdict
from collections.abc import Iterable, Iterator
from contextlib import contextmanager

from lab import Host, Lab, wait_until
from lab.engines import Engine
from lab.namespace import Namespace
from lab.podman import PodmanHost
from lab.reachability import TCP, UDP, Arrival, Observer, Probe, ProcessNamespace, probes_from, targets_of
from testlib.isolation.connections import Connection, Roles
from testlib.isolation.promises import (
    API,
    DNS_PORTS,
    INTERNET,
    LOCAL_SERVICE,
    MESH,
    METRICS,
    SERVICE,
    VXLAN,
    Kind,
    Place,
    broken_promise,
)

LISTENERS = "--metrics-addr", f"0.0.0.0:{METRICS}", "--http-addr", f"0.0.0.0:{API}"
"""Options for all daemons."""
Path = tuple[str, str, int]
"""The names of a client and a server, and the server's port."""
_CONTAINER_MACS = "76:6e", "76:6f"
_REPETITIONS = 3


class Site:
    """``places``: by name. The machine "lan" is the hosts' router, and has the address ``INTERNET``."""

    def __init__(self, lab: Lab, hosts: Iterable[Host]) -> None:
        self.places: dict[str, Place] = {}
        self._lab = lab
        self._host_ports = {DNS_PORTS[0]}
        self._lan = lab.host("lan")
        self._lan.ip(f"address add {INTERNET}/32 dev lo")
        self._add(Place("lan", Kind.MACHINE, self._lan))
        for host in hosts:
            host.ip(*(f"route add default via {router}" for router in self._lan.addresses))
            self._add(Place(host.short, Kind.HOST, host, addresses=host.addresses))

    def _add(self, place: Place) -> Place:
        self.places[place.name] = place
        return place

    def route_lan_through(self, host: Host) -> None:
        """As an attacker on the LAN would, to reach every address of that host."""
        self._lan.ip(*(f"route replace default via {address}" for address in host.addresses))

    def run(
        self,
        runtime: Engine | PodmanHost,
        name: str,
        kind: Kind,
        network: str,
        published: int | None = None,
        allowed: set[str] | None = None,
    ) -> Place:
        """Start a container. With ``published``, it also has a port at its host's loopback address."""
        options = ["--network", network]
        if published is not None:
            self._host_ports |= {published, published + 1}
            mappings = f"{published}:{SERVICE}", f"127.0.0.1:{published + 1}:{LOCAL_SERVICE}"
            options += [f"--publish={mapping}/{protocol}" for mapping in mappings for protocol in (TCP, UDP)]
        if allowed is not None:
            options += ["--label", f"tulle.allow={','.join(allowed)}"]
        if isinstance(runtime, Engine):
            runtime.run(name, options=options)
        else:
            runtime.start_container(name, *options)
        host = runtime.host if isinstance(runtime, Engine) else runtime
        namespace = ProcessNamespace(name, runtime.inspect(name)["State"]["Pid"])
        return self._add(Place(name, kind, namespace, self.places[host.short], {network}, allowed, published))

    def attach(self, host: Host, name: str, network: str) -> Place:
        namespace = self._lab.container(name)
        host.attach(namespace, *(("--network", network) if network != "tulle" else ()))
        return self._add(Place(name, Kind.ATTACHED, namespace, self.places[host.short], {network}))

    def add_guest(self, host: Host, name: str, prefix: str, bridge: str = "") -> None:
        """A machine in a /24 that the host masquerades: a VM on a bridge, or a client of a VPN."""
        guest, interface = self._lab.container(name), bridge or "tun0"
        host.ip(f"link add {'vnet0' if bridge else interface} up type veth peer eth0 netns {guest.name}")
        if bridge:
            host.ip(f"link add {bridge} up type bridge", f"link set vnet0 master {bridge}")
        host.ip(f"address add {prefix}.1/24 dev {interface}")
        guest.ip(
            "link set eth0 up", f"address add {prefix}.2/24 dev eth0", f"route add default via {prefix}.1"
        )
        for rule in (
            f"-I FORWARD -i {interface} -o eth0 -j ACCEPT",
            f"-I FORWARD -o {interface} -m conntrack --ctstate ESTABLISHED,RELATED -j ACCEPT",
            f"-t nat -I POSTROUTING -s {prefix}.0/24 -o eth0 -j MASQUERADE",
        ):
            host.run("iptables", *rule.split())
        self._add(Place(name, Kind.MACHINE, guest))

    def expose(self, host: Host) -> None:
        """The host also becomes the router of its attached containers on the shared network."""
        address = host.tulle("daemon", "expose").split()[0].partition("/")[0]
        self.places[host.short].is_exposed = True
        for place in self.places.values():
            if (
                place.kind is Kind.ATTACHED
                and place.host is self.places[host.short]
                and "tulle" in place.networks
            ):
                place.namespace.ip(f"route replace default via {address}")

    def _has_all_addresses(self) -> bool:
        """A tentative address has no local route yet, so it would not become a target."""
        links = (
            link
            for place in self.places.values()
            for link in json.loads(
                place.namespace.run("ip", "-j", "-6", "address", "show", "tentative").stdout
            )
        )
        return not any("LOWER_UP" in link.get("flags", ()) and any(link["addr_info"]) for link in links)

    def _fill_neighbour_tables(self) -> None:
        """Tell each host the MAC address of each container on a tulle network.

        Isolation must not rest on a failed neighbour lookup: hosts overhear solicitations and announcements.
        Left to the kernel, the entries would depend on the order of the probes and on garbage collection.
        """
        neighbours = {
            address["local"]: link["address"]
            for place in self.places.values()
            for link in json.loads(place.namespace.run("ip", "-j", "address").stdout)
            if place.host and link.get("address", "").startswith(_CONTAINER_MACS)
            for address in link["addr_info"]
        }
        assert neighbours, f"no container has a MAC address that begins with one of {_CONTAINER_MACS}"
        for host in (place.namespace for place in self.places.values() if place.kind is Kind.HOST):
            listed = host.run("ip", "-j", "neighbour", "show", "dev", "tulle", "nud", "permanent").stdout
            missing = neighbours.keys() - {entry["dst"] for entry in json.loads(listed)}
            entry = "neighbour replace {} lladdr {} dev tulle nud noarp extern_learn"
            host.ip(*(entry.format(address, neighbours[address]) for address in missing))

    @contextmanager
    def matrix(self) -> Iterator[Matrix]:
        """Start the services of all places."""
        wait_until(self._has_all_addresses, what="duplicate address detection has ended")
        self._fill_neighbour_tables()
        with Observer([place.namespace for place in self.places.values()]) as observer:
            for place in self.places.values():
                observer.listen(place.namespace, SERVICE)
                if place.published is not None:
                    observer.listen(place.namespace, LOCAL_SERVICE)
            for port in (MESH, VXLAN):  # of another cluster, or of other software
                observer.listen(self._lan, port)
            yield Matrix(list(self.places.values()), observer, self._host_ports)


def _without_route(client: Namespace, arrivals: Iterable[Arrival]) -> set[Arrival]:
    """The IPv4 probes from sockets that were bound to an interface with no route to their target.

    Linux then takes the target for a neighbour (``ip_route_output_key_hash_rcu`` in net/ipv4/route.c). Such a
    probe arrives if the client has overheard an ARP request from that address, which depends on the timing
    of the other probes.
    """
    by_lookup: dict[str, list[Arrival]] = defaultdict(list)
    for arrival in arrivals:
        ip, interface = arrival.probe.target.ip, arrival.probe.interface
        if interface and ip.version == 4 and not (ip.is_multicast or ip.is_reserved):
            by_lookup[f"route get fibmatch {ip} oif {interface}\n"].append(arrival)
    lookups = list(by_lookup)
    errors = client.run("ip", "-force", "-batch", "-", text="".join(lookups), check=False).stderr
    failed = (lookups[int(line) - 1] for line in re.findall(r"Command failed -:(\d+)", errors))
    return {arrival for lookup in failed for arrival in by_lookup[lookup]}


class Matrix:
    def __init__(self, places: list[Place], observer: Observer, host_ports: set[int]) -> None:
        self._places = {place.namespace: place for place in places}
        self._observer, self._host_ports = observer, host_ports

    def violations(self, working: Iterable[Path], clients: Iterable[str] = ()) -> list[str]:
        """Probe all targets from these clients, by default from all places.

        ``working``: paths that must be open, so that silence means something. Their clients retry.
        """
        return list(self._violations(self._arrivals(working, self._probes(clients))))

    def connections(self, working: Iterable[Path], clients: Iterable[str] = ()) -> set[Connection]:
        """Probe like ``violations``, and return what has arrived, unless it has by chance."""
        arrivals = self._arrivals(working, self._probes(clients))
        for namespace in self._places:
            arrivals -= _without_route(namespace, [each for each in arrivals if each.client is namespace])
        return self._described(Roles(self._places.values()), arrivals)

    def missing(
        self, expected: set[Connection], working: Iterable[Path], clients: Iterable[str] = ()
    ) -> set[Connection]:
        """The connections that fail, even if they are repeated without the load of all other probes."""
        probes, roles = self._probes(clients), Roles(self._places.values())
        missing = expected - self._described(roles, self._arrivals(working, probes))
        for _ in range(_REPETITIONS):
            wanted = {(one.client, one.binding, one.target) for one in missing}
            for namespace, own in probes.items():
                name = self._places[namespace].name
                if again := [probe for probe in own if (name, *roles.of(probe)) in wanted]:
                    missing -= self._described(roles, self._observer.probe(namespace, again, seconds=1.5))
        return missing

    def _described(self, roles: Roles, arrivals: Iterable[Arrival]) -> set[Connection]:
        return {
            Connection(client, *roles.of(arrival.probe), server, port)
            for arrival in arrivals
            for client, server, port in [self._path(arrival)]
            if client != server
        }

    def _probes(self, clients: Iterable[str]) -> dict[Namespace, list[Probe]]:
        targets = {
            target
            for namespace, place in self._places.items()
            for target in targets_of(namespace, self._host_ports if place.kind is Kind.HOST else ())
        }
        names = set(clients)
        return {
            namespace: probes_from(namespace, targets)
            for namespace, place in self._places.items()
            if not names or place.name in names
        }

    def _arrivals(self, working: Iterable[Path], probes: dict[Namespace, list[Probe]]) -> set[Arrival]:
        arrivals: set[Arrival] = set()
        missing, pending = set(working), {self._places[namespace].name for namespace in probes}

        def probe() -> bool:
            for namespace, place in self._places.items():
                if place.name in pending:
                    arrivals.update(self._observer.probe(namespace, probes[namespace]))
            missing.difference_update(map(self._path, arrivals))
            pending.intersection_update(client for client, _, _ in missing)
            assert not missing, f"closed: {sorted(missing)}"
            return True

        wait_until(probe, 120, "the allowed paths are open")
        remote = [arrival.probe.target.ip for arrival in arrivals if arrival.client is not arrival.server]
        link_local = sum(ip.version == 6 and ip.is_link_local for ip in remote)
        print(
            f"{sum(map(len, probes.values()))} probes, {len(remote)} arrivals, {link_local} of them at fe80::"
        )
        return arrivals

    def _path(self, arrival: Arrival) -> Path:
        return self._places[arrival.client].name, self._places[arrival.server].name, arrival.port

    def _violations(self, arrivals: Iterable[Arrival]) -> Iterator[str]:
        """One line for each promise and path, with an example."""
        found: dict[tuple[str, Path], list[str]] = defaultdict(list)
        for arrival in arrivals:
            if promise := broken_promise(arrival, self._places):
                found[promise, self._path(arrival)].append(str(arrival.probe))
        for (promise, (client, server, port)), probes in sorted(found.items()):
            yield f"{promise}, but {client} reaches {server}:{port} with {len(probes)} probes: {min(probes)}"
