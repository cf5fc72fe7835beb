"""Which packets may arrive in a Kubernetes cluster, at every address that its kernels list.

The expectation is NetworkPolicy's specification (``policy_model``) and the table "Policy rules" in
docs/kubernetes.md. It shares no code with tulle.
"""

from collections.abc import Iterable, Mapping, Sequence
from ipaddress import ip_address
from typing import NamedTuple

from lab import Namespace
from lab.reachability import TCP, UDP, Address, Arrival, IpAddress, Probe, Target, addresses_of
from testlib import policy_model
from testlib.policy_model import Json

_OWN_INTERFACES = "tulle", "tulle-wg"


class Party(NamedTuple):
    """A pod, a node, or with ``node`` "" a machine outside the cluster.

    ``official``: the addresses in its Pod or Node object. ``addresses``: all that its kernel lists.
    ``secondary``: a node's other addresses that pods can route to, such as a virtual IP.
    """

    place: Namespace
    node: str
    official: tuple[IpAddress, ...]
    addresses: list[Address]
    pod: Json | None = None
    secondary: tuple[IpAddress, ...] = ()

    @classmethod
    def of(cls, place: Namespace, node: str, official: Iterable[object], pod: Json | None = None) -> Party:
        """``pod``: the Pod object, which needs no status."""
        ips = tuple(ip_address(str(address)) for address in official)
        if pod is not None:
            pod = pod | {"status": {"podIPs": [{"ip": str(ip)} for ip in ips]}}
        return cls(place, node, ips, addresses_of(place), pod)

    @property
    def is_node(self) -> bool:
        return bool(self.node) and self.pod is None

    def official_like(self, other: IpAddress) -> IpAddress:
        """Its official address, in the family of ``other`` if it has one."""
        return next((ip for ip in self.official if ip.version == other.version), self.official[0])

    def has(self, ip: IpAddress) -> bool:
        return any(address.ip == ip for address in self.addresses)

    def has_from_tulle(self, ip: IpAddress) -> bool:
        return any(address.ip == ip and address.interface in _OWN_INTERFACES for address in self.addresses)


class Expectation:
    """Judges connections between ``parties``. ``namespaces`` has the labels of each namespace."""

    def __init__(
        self, parties: Sequence[Party], policies: Iterable[Json], namespaces: Mapping[str, Mapping[str, str]]
    ) -> None:
        self.parties = {party.place: party for party in parties}
        self._policies, self._namespaces = list(policies), namespaces
        self._pods = [party.pod for party in parties if party.pod is not None]
        self._nodes = {party.node: party for party in parties if party.is_node}
        self._groups = {address.ip for party in parties for address in party.addresses if address.is_group}

    def permits(self, arrival: Arrival) -> bool:
        client, server = self.parties[arrival.client], self.parties[arrival.server]
        target = arrival.probe.target._replace(port=arrival.port)
        if client is server or (client.pod is None and server.pod is None):
            return True
        if client.is_node and client.node == server.node:
            return True
        if target.ip in self._groups and (target.ip.is_multicast or server.pod is not None):
            return not self._isolates(client, "Egress") and not self._isolates(server, "Ingress")
        is_own_node = server.is_node and server.node == client.node
        if _is_link_local(arrival.seen_as) or (_is_link_local(target.ip) and not is_own_node):
            return False
        if server.pod is not None:  # policies see the backend of a Service
            target = target._replace(ip=server.official_like(target.ip))
            return any(self._allows(source, target) for source in self._sources(client, server, arrival))
        source = client.official_like(target.ip)
        if not self._allows(source, target):
            return False
        if not (server.is_node and server.has_from_tulle(target.ip)):
            return True
        return any(self._allows(source, target._replace(ip=ip)) for ip in server.official)

    def requires(self, client: Party, server: Party, target: Target) -> bool:
        """Whether a connection to an official or secondary address of the server must work."""
        is_own_node = client.is_node and client.node == server.node
        return is_own_node or self._allows(client.official_like(target.ip), target)

    def official_probes(self, ports: Iterable[int]) -> dict[tuple[Namespace, Probe], bool]:
        """The ordinary connections from and to pods, and whether each must work."""
        return {
            (client.place, Probe(target)): self.requires(client, server, target)
            for client in self.parties.values()
            for server in self.parties.values()
            if client is not server and client.node and (client.pod or server.pod)
            for ip in (*server.official, *server.secondary)
            if any(own.version == ip.version for own in client.official)
            for target in (Target(ip, protocol, port) for port in ports for protocol in (TCP, UDP))
        }

    def _sources(self, client: Party, server: Party, arrival: Arrival) -> list[IpAddress]:
        """The addresses by which a policy can admit the client. What a node masquerades counts as that node,
        except on that node itself."""
        if client.is_node:
            return [arrival.seen_as, client.official_like(arrival.seen_as)]
        if client.pod is None and not self._nodes[server.node].has(arrival.seen_as):
            for node in self._nodes.values():
                if node.has(arrival.seen_as):
                    return [arrival.seen_as, node.official_like(arrival.seen_as)]
        return [client.official_like(arrival.seen_as)]

    def _allows(self, source: IpAddress, target: Target) -> bool:
        connection = str(source), str(target.ip), target.protocol.upper(), target.port
        return policy_model.is_allowed(self._policies, self._namespaces, self._pods, *connection)

    def _isolates(self, party: Party, direction: str) -> bool:
        return party.pod is not None and policy_model.is_isolated(self._policies, party.pod, direction)


def _is_link_local(ip: IpAddress) -> bool:
    return ip.version == 6 and ip.is_link_local
