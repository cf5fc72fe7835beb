"""Creates the parts of a node. The daemon and the simulator both use this, so they run the same node."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field, replace
from random import Random

from tulle.datapath.probe_schedule import ProbeSchedule
from tulle.datapath.relay_tables import RelayTables
from tulle.datapath.sleeve.transport import SleeveTransport
from tulle.datapath.vxlan import VxlanTransport
from tulle.datapath.wireguard import WireguardTransport
from tulle.ipam.allocator import Allocator
from tulle.ipam.config import IpamConfig, Observer
from tulle.ipam.stored_addresses import RecordTuple
from tulle.membership.channel import MembersChannel
from tulle.membership.handshake.session import host_key_sessions
from tulle.mesh.mesh import Mesh, MeshConfig
from tulle.mesh.wire_protocol.weave.session import WeaveSession
from tulle.names.nameserver import Nameserver
from tulle.networks.channel import NetworkChannel
from tulle.networks.needs import restored_needs
from tulle.networks.stored_networks import restored_networks
from tulle.node.announced_addresses import AnnouncedAddresses
from tulle.node.closed_ports import ClosedPorts
from tulle.node.direct_paths import DirectPaths
from tulle.node.kernel_relays import KernelRelays
from tulle.node.keys import PublicKeys
from tulle.node.parts import Parts
from tulle.node.records import restored_address_book, restored_known_peers, restored_short_id
from tulle.node.starting_pods import StartingPods
from tulle.node.versions import WITHOUT_EBPF, PeerVersions
from tulle.node.wireguard_direct_paths import WireguardDirectPaths
from tulle.node.wireguard_keys import WireguardKeys
from tulle.resources.channel import SettingsChannel
from tulle.resources.containers.channel import ContainersChannel
from tulle.resources.containers.record import HostRecord

_TURNED_OFF = "turned off here"


@dataclass(frozen=True, slots=True)
class NodeConfig:
    """What the options and the kernel decide about a node.

    - ``mesh``: the mesh's settings. ``create_parts`` fills in the fields that come from stored records.
    - ``ipam``, ``dns_domain``, ``wireguard_key``: None turns that part off.
    - ``closed_ports``: ports that containers must not reach, in addition to the mesh ports.
    - ``allows_weave_net``: whether a peer may prove only the password, and no host key.
    - ``no_ebpf``, ``no_wireguard``: why this host cannot use eBPF or WireGuard; empty if it can.
    - ``relay_tables``: the kernel relay tables that an earlier daemon left; None if the kernel cannot relay.
    """

    mesh: MeshConfig
    version: str
    mtu: int
    ipam: IpamConfig | None
    dns_domain: str | None
    wireguard_key: bytes | None = field(default=None, repr=False)
    closed_ports: tuple[int, ...] = ()
    kubernetes: bool = False
    allows_weave_net: bool = True
    no_ebpf: str = ""
    no_wireguard: str = ""
    relay_tables: RelayTables | None = None


def create_parts(
    config: NodeConfig,
    members: MembersChannel | None,
    records: Sequence[RecordTuple],
    rng: Random,
    new_allocator: Callable[[IpamConfig, Random, Sequence[RecordTuple]], Allocator] = Allocator,
    keyless_session: type[WeaveSession] = WeaveSession,
) -> Parts:
    """Create all parts of a node, and restore their state from the stored ``records``.

    ``members``: the membership channel; None in an unauthenticated cluster. The simulator replaces
    ``new_allocator`` and ``keyless_session`` to imitate Weave Net peers.
    """
    name, uid, port = config.mesh.name, config.mesh.uid, config.mesh.port
    mesh_config = replace(
        config.mesh,
        short_id=restored_short_id(records),
        known_peers=restored_known_peers(records),
        address_book=restored_address_book(records),
    )
    # The handshake: with host keys in an encrypted cluster, and otherwise Weave Net's.
    sessions = (
        keyless_session if members is None else host_key_sessions(members.gatekeeper, config.allows_weave_net)
    )
    mesh = Mesh(mesh_config, rng, sessions)
    sleeve = SleeveTransport(name, config.mtu, port)
    wireguard, wireguard_keys = _wireguard(config, members, rng, sleeve.schedule)
    ip_range = None if config.ipam is None else config.ipam.allocation_range
    # NAT traversal has three layers, and each needs the previous layer: direct paths by the sleeve, direct
    # paths by WireGuard, and kernel relays.
    direct_paths = relays = None
    if mesh_config.discovery and sleeve.name in mesh_config.transports:
        wireguard_paths = WireguardDirectPaths(wireguard, rng) if wireguard and wireguard_keys else None
        direct_paths = DirectPaths(mesh, sleeve, ip_range, rng, members, encrypted=wireguard_paths)
        if wireguard and wireguard_paths and config.relay_tables is not None:
            relays = KernelRelays(mesh, wireguard, wireguard_paths, config.relay_tables)
    ipam = config.ipam
    if ipam is not None and members is not None and members.is_ephemeral:  # it has no vote in the bootstrap
        ipam = replace(ipam, bootstrap=Observer(), is_ephemeral=True)
    mesh_ports = range(port, port + 3)  # the mesh port and the two ports above it
    return Parts(
        mesh=mesh,
        ipam=None if ipam is None else new_allocator(ipam, rng, records),
        names=None if config.dns_domain is None else Nameserver(name, config.dns_domain, records),
        vxlan=VxlanTransport(
            self_id=None,  # the ``Node`` sets the short id later
            mtu=config.mtu,
            port=port + 1,
            watch_uid=rng.getrandbits(64),  # tells this run's echoes from an earlier daemon's echoes
            schedule=sleeve.schedule,  # all transports share it, so that their probes have common rounds
        ),
        sleeve=sleeve,
        direct_paths=direct_paths,
        keys=None if members is None else PublicKeys(name, uid, config.mtu, rng, members),
        networks=None
        if ip_range is None
        else NetworkChannel(name, restored_networks(records), ip_range, restored_needs(records)),
        # Other hosts learn from a suffix of the version that this host has no eBPF.
        versions=PeerVersions(name, uid, config.version + (WITHOUT_EBPF if config.no_ebpf else "")),
        members=members,
        settings=SettingsChannel(records),
        containers=ContainersChannel(HostRecord(host=name, name=config.mesh.nickname, uid=uid), records),
        ports=ClosedPorts(name, uid, [*mesh_ports, *config.closed_ports]),
        addresses=AnnouncedAddresses(name, uid, port) if mesh_config.discovery else None,
        starting_pods=StartingPods(name) if config.kubernetes else None,
        wireguard=wireguard,
        wireguard_keys=wireguard_keys,
        relays=relays,
        no_tunnels=config.no_ebpf or _TURNED_OFF,  # the reason to show if the kernel's tunnels are off
        no_wireguard=config.no_wireguard,
    )


def _wireguard(
    config: NodeConfig, members: MembersChannel | None, rng: Random, schedule: ProbeSchedule
) -> tuple[WireguardTransport | None, WireguardKeys | None]:
    """The WireGuard transport, and the WireGuard keys of all hosts. An unauthenticated cluster has neither.

    If this host has no WireGuard key, it gets only a transport that reports why it is off.
    """
    if members is None:
        return None, None
    mtu, port, watch_uid = config.mtu, config.mesh.port, rng.getrandbits(64)
    if config.wireguard_key is None:
        turned_off = WireguardTransport(
            own_key=b"", mtu=mtu, mesh_port=port, uid=watch_uid, identify=lambda _: _TURNED_OFF
        )
        return turned_off, None
    keys = WireguardKeys(config.mesh.name, config.wireguard_key, members)
    return WireguardTransport(keys.public, mtu, port, watch_uid, keys.identify, schedule), keys
