"""Names the *partner*, the other end of a container's traffic, for ``tulle top``.

The kernel's counters have only the partner's MAC and IP address. These may belong to a container or a host,
or stand for all broadcasts and multicast.
"""

from collections.abc import Mapping
from socket import inet_ntoa

from tulle.features.traffic.schema import PartnerTraffic
from tulle.host.maps.traffic import ANY_GROUP
from tulle.host.userspace.path import DataPath
from tulle.mesh.peername import PeerName, bridge_mac, format_name
from tulle.names.catalog import Kind
from tulle.names.hostname import is_under
from tulle.names.short_names import container_name, short_name
from tulle.networks.container_reference import DOCKER_HOLDER, EXPOSED_HOST
from tulle.networks.network import Network
from tulle.networks.zones import zone_of
from tulle.node.node import Node
from tulle.report.schema import ContainerReport


def name_of(row: ContainerReport, node: Node, network: Network) -> str:
    """The name to show for a container of this host."""
    domain = node.names.domain if node.names is not None else ""
    return container_name(row.container, row.name, row.names, domain, network.name)


class Partners:
    """Looks partners up among this host's containers, and in DNS.

    ``own_bridge``: the MAC address of this host's bridge. ``here``: this host's containers, by MAC address.
    """

    def __init__(
        self, node: Node, path: DataPath, own_bridge: str, here: Mapping[bytes, ContainerReport]
    ) -> None:
        self._node = node
        self._path = path
        self._own_bridge = own_bridge
        self._here = here

    def describe(self, mac: bytes, address: bytes, network: Network) -> PartnerTraffic:
        """The owner of this MAC address on a network. ``address`` is an IPv4 address, or zeros."""
        if mac == ANY_GROUP:
            return PartnerTraffic(kind="group", name="broadcasts")
        peer, mac_text = self._peer_of(mac), mac.hex(":")
        host, nickname = (format_name(peer), self._node.mesh.nickname(peer)) if peer else ("", "")
        is_bridge = mac_text == self._own_bridge or (peer and mac_text == bridge_mac(peer))
        if is_bridge:  # the partner is a host itself, for which ``EXPOSED_HOST`` is the container ID
            return PartnerTraffic(
                kind="host", name=nickname or host, container=EXPOSED_HOST, host=host, nickname=nickname
            )
        ip = inet_ntoa(address) if any(address) else ""
        if mac in self._here:
            container, name = self._here[mac].container, name_of(self._here[mac], self._node, network)
        else:
            container, name = self._in_dns(peer, address, network)
        return PartnerTraffic(
            kind="container",
            name=name or ip or mac_text,
            container=container,
            address=ip,
            host=host,
            nickname=nickname,
        )

    def _peer_of(self, mac: bytes) -> PeerName | None:
        """The host with this MAC address; None if no host has the address's short id any more.

        The data path has no short id for a local or unknown MAC address. Both count as this host's.
        """
        short_id = self._path.peer_of(mac)
        return self._node.mesh.self_name if short_id is None else self._node.mesh.short_ids.get(short_id)

    def _in_dns(self, peer: PeerName | None, address: bytes, network: Network) -> tuple[str, str]:
        """The ID and name of the container that ``peer`` has in DNS with this address; "" for
        what is unknown."""
        names = self._node.names
        if names is None:
            return "", ""
        zone = f"{zone_of(network.name)}.{names.domain}" if network.isolated else names.domain
        for record in sorted(names.catalog.at(int.from_bytes(address)), key=lambda record: record.name):
            if record.origin == peer and record.kind is Kind.NAME and is_under(record.name, zone):
                # Docker's IPAM calls specify no container, so their holder's ID is not a container's.
                container = "" if record.container.startswith(DOCKER_HOLDER) else record.container
                return container, short_name(record.name, names.domain, network.name)
        return "", ""
