"""Bundles the state machines of which a node is made, such as the mesh, IPAM and the transports."""

import msgspec

from tulle.datapath.sleeve.transport import SleeveTransport
from tulle.datapath.vxlan import VxlanTransport
from tulle.datapath.wireguard import WireguardTransport
from tulle.ipam.allocator import Allocator
from tulle.membership.channel import MembersChannel
from tulle.mesh.mesh import Mesh
from tulle.names.nameserver import Nameserver
from tulle.networks.channel import NetworkChannel
from tulle.networks.host_advertisements import HostAdvertisements
from tulle.node.announced_addresses import AnnouncedAddresses
from tulle.node.closed_ports import ClosedPorts
from tulle.node.direct_paths import DirectPaths
from tulle.node.kernel_relays import KernelRelays
from tulle.node.keys import PublicKeys
from tulle.node.peer_values import PeerValues
from tulle.node.starting_pods import StartingPods
from tulle.node.versions import PeerVersions
from tulle.node.wireguard_keys import WireguardKeys
from tulle.resources.channel import SettingsChannel
from tulle.resources.containers.channel import ContainersChannel


class Parts(msgspec.Struct, frozen=True):
    """The components that ``wiring`` creates and ``Node`` connects. Parts that are None are turned off.

    - Without ``ipam`` or ``names``, the mesh still forwards the gossip of those channels for other hosts.
    - Without ``direct_paths``, peers without a link are only reached over relays.
    - Without ``keys``, relays can read the frames that they forward.
    - Without ``networks``, this host has only the shared network.
    - ``members``, ``wireguard`` and ``wireguard_keys`` are None in an unauthenticated cluster.
    """

    mesh: Mesh
    ipam: Allocator | None
    names: Nameserver | None
    vxlan: VxlanTransport
    sleeve: SleeveTransport
    versions: PeerVersions
    ports: ClosedPorts  # each host's ports that containers must not reach
    containers: ContainersChannel
    direct_paths: DirectPaths | None = None
    keys: PublicKeys | None = None  # for end-to-end encryption over relays
    networks: NetworkChannel | None = None
    addresses: AnnouncedAddresses | None = None  # each host's underlay addresses
    starting_pods: StartingPods | None = None  # pod addresses that kubelet has not reported yet
    wireguard: WireguardTransport | None = None
    wireguard_keys: WireguardKeys | None = None
    relays: KernelRelays | None = None
    members: MembersChannel | None = None
    settings: SettingsChannel = msgspec.field(default_factory=SettingsChannel)
    no_tunnels: str = "turned off here"  # the reason shown for a transport that this host does not offer
    no_wireguard: str = ""  # if set, it replaces that reason for WireGuard

    @property
    def advertisements(self) -> HostAdvertisements | None:
        """What each host advertises about its containers and routes."""
        return None if self.networks is None else self.networks.hosts

    @property
    def values(self) -> list[PeerValues]:
        """The channels with one value from each peer."""
        channels = self.keys, self.versions, self.ports, self.addresses
        return [channel for channel in channels if channel is not None]
