"""Creates the parts of this host's node from the options and the saved state."""

import json
from collections.abc import Sequence
from random import Random

from tulle import __version__
from tulle.config.options import LaunchOptions, shared_values
from tulle.config.shared_options import LEARNED
from tulle.core.kernel import NO_EBPF, Kernel
from tulle.core.kernel_plan import closed_ports
from tulle.daemon.state.identity import Identity, new_uid
from tulle.daemon.wireguard import wireguard_parts
from tulle.datapath.sleeve.transport import SleeveTransport
from tulle.datapath.vxlan import VxlanTransport
from tulle.datapath.wireguard import WireguardTransport
from tulle.host.store import Record
from tulle.host_keys.session import host_key_sessions
from tulle.ipam.allocator import Allocator
from tulle.ipam.config import IpamConfig
from tulle.mesh.mesh import Mesh, MeshConfig
from tulle.mesh.peername import PeerName
from tulle.mesh.wire_protocol.weave.session import WeaveSession
from tulle.names.nameserver import Nameserver
from tulle.networks.address_choice import reserve_of
from tulle.networks.channel import NetworkChannel
from tulle.networks.stored_networks import restored_networks
from tulle.node.announced_addresses import AnnouncedAddresses
from tulle.node.closed_ports import ClosedPorts
from tulle.node.direct_paths import DirectPaths
from tulle.node.keys import PublicKeys
from tulle.node.node import Parts
from tulle.node.records import restored_known_peers, restored_short_id
from tulle.node.starting_pods import StartingPods
from tulle.node.versions import WITHOUT_EBPF, PeerVersions
from tulle.node.wireguard_direct_paths import WireguardDirectPaths
from tulle.resources.channel import SettingsChannel


def create_node_parts(
    options: LaunchOptions, identity: Identity, records: Sequence[Record], rng: Random, kernel: Kernel
) -> Parts:
    """All parts of the node. ``kernel`` decides which transports it can use."""
    name, members, use = identity.name, identity.members, kernel.wireguard_use
    uid = new_uid(rng)
    mesh = _mesh(options, identity, uid, records, rng, _transports(options, kernel))
    sleeve = SleeveTransport(name, options.mtu, options.port)
    wireguard, wireguard_keys = wireguard_parts(options, name, members, use.key, rng, sleeve.schedule)
    encrypted = WireguardDirectPaths(wireguard, rng) if wireguard and wireguard_keys else None
    password, subnet = options.password, options.ipalloc_range
    return Parts(
        mesh=mesh,
        ipam=new_allocator(options, name, uid, records, rng),
        names=None if options.no_dns else Nameserver(name, options.dns_domain, records),
        vxlan=VxlanTransport(None, options.mtu, options.port + 1, rng.getrandbits(64), sleeve.schedule),
        sleeve=sleeve,
        direct_paths=None
        if options.no_discovery
        else DirectPaths(mesh, sleeve, subnet, rng, members, encrypted=encrypted),
        keys=PublicKeys(name, uid, password.encode(), options.mtu, rng, members) if password else None,
        networks=None if subnet is None else NetworkChannel(name, restored_networks(records), subnet),
        versions=PeerVersions(name, uid, __version__ + ("" if kernel.path.in_kernel else WITHOUT_EBPF)),
        members=members,
        settings=SettingsChannel(records),
        ports=ClosedPorts(name, uid, [*range(options.port, options.port + 3), *closed_ports(options)]),
        addresses=None if options.no_discovery else AnnouncedAddresses(name, uid, options.port),
        starting_pods=StartingPods(name) if options.kubernetes else None,
        wireguard=wireguard,
        wireguard_keys=wireguard_keys,
        no_tunnels="turned off here" if kernel.path.in_kernel else NO_EBPF,
        no_wireguard=use.reason,
    )


def _mesh(
    options: LaunchOptions,
    identity: Identity,
    uid: int,
    records: Sequence[Record],
    rng: Random,
    transports: tuple[str, ...],
) -> Mesh:
    config = MeshConfig(
        name=identity.name,
        nickname=options.nickname,
        uid=uid,
        port=options.port,
        password=options.password.encode() if options.password else None,
        conn_limit=options.conn_limit or 10_000,
        discovery=not options.no_discovery,
        short_id=restored_short_id(records),
        known_peers=restored_known_peers(records),
        trusted_subnets=options.trusted_subnets,
        transports=transports,
        host_key=identity.host_key.public,
        cluster_options="" if identity.members is None else _cluster_options(options),
    )
    members = identity.members
    return Mesh(config, rng, host_key_sessions(members) if members is not None else WeaveSession)


def _cluster_options(options: LaunchOptions) -> str:
    return json.dumps({field: text for field, text in shared_values(options).items() if field in LEARNED})


def _transports(options: LaunchOptions, kernel: Kernel) -> tuple[str, ...]:
    """The transports that this host supports, best first."""
    if options.no_fastdp or not kernel.path.in_kernel:
        return (SleeveTransport.name,)
    wireguard = (WireguardTransport.name,) if kernel.wireguard_use.key is not None else ()
    return (VxlanTransport.name, *wireguard, SleeveTransport.name)


def new_allocator(
    options: LaunchOptions, name: PeerName, uid: int, records: Sequence[Record], rng: Random
) -> Allocator | None:
    """The allocator of addresses; None if address allocation is off."""
    allocation_range, subnet = options.ipalloc_range, options.default_subnet
    if allocation_range is None or subnet is None:
        return None
    reserve = reserve_of(allocation_range)
    config = IpamConfig(name, uid, allocation_range, subnet, options.ipalloc_init, reserve=reserve)
    return Allocator(config, rng, records)
