"""Converts the state of the mesh, IPAM, DNS and membership into the sections of the report
(``report.schema``).
"""

import time
from collections.abc import Mapping, Sequence
from datetime import UTC, datetime
from ipaddress import IPv4Address, IPv4Interface
from typing import Any

from tulle.daemon.status.connections import direct_path_reports, link_report, target_reports
from tulle.datapath.multicast.record import address_of
from tulle.host.userspace.path import DataPath
from tulle.ipam.allocator import Allocator
from tulle.membership.admitted_by import Origin
from tulle.membership.channel import MembersChannel
from tulle.membership.handshake.session import VERSION
from tulle.membership.host_key import fingerprint
from tulle.membership.members import KnownHost
from tulle.mesh.links.problems import ProblemKind
from tulle.mesh.mesh import Mesh
from tulle.mesh.outages import ABSENCE
from tulle.mesh.peer_addresses import format_address, parse_address
from tulle.mesh.peername import UNKNOWN_PEER, format_name
from tulle.mesh.wire_protocol.weave import session as weave
from tulle.names.nameserver import Nameserver
from tulle.node.node import Node
from tulle.node.versions import PeerVersions
from tulle.report.schema import (
    AddressConflict,
    BroadcastRoute,
    DnsEntry,
    DnsReport,
    HostReport,
    IpamEntry,
    IpamReport,
    MacReport,
    MemberReport,
    MulticastInterest,
    PaxosReport,
    PeerConnection,
    PeerReport,
    PendingClaim,
    RouterReport,
    UnicastRoute,
    UnreachableReport,
)


def router_report(
    node: Node, path: DataPath, now: float, started: float, sleeve: dict[str, int]
) -> RouterReport:
    """The section about the mesh and the data path.

    ``started``: when this daemon started, on the same monotonic clock as ``now``. ``sleeve``: the counters of
    that transport.
    """
    mesh = node.mesh
    config, trees = mesh.config, mesh.routes.trees
    return RouterReport(
        protocol_max_version=weave.VERSION if config.password is None else VERSION,
        host_key=fingerprint(config.host_key) if config.host_key else "",
        encryption=config.password is not None,
        peer_discovery=config.discovery,
        name=format_name(config.name),
        nick_name=config.nickname,
        port=config.port,
        peers=_peers(mesh, node.versions),
        unicast_routes=_unicast_routes(node),
        broadcast_routes=[
            BroadcastRoute(
                source=format_name(source),
                via=[format_name(child) for child in trees.position(source).children],
            )
            for source in sorted(mesh.peers())
        ],
        connections=[
            *(link_report(node, path, link, now) for link in mesh.links()),
            *target_reports(node, now),
        ],
        direct_paths=direct_path_reports(node, path, now),
        overload_delay=round(node.load.extra_timeout, 3),
        idle_peers=[format_name(peer) for peer in sorted(mesh.peers()) if node.is_idle(peer)],
        termination_count=mesh.terminations,
        targets=mesh.connector.targets(),
        trusted_subnets=[str(subnet) for subnet in config.trusted_subnets],
        interface=f"{path.names.vxlan} ({'kernel VXLAN' if path.in_kernel else 'user space'})",
        data_path="kernel" if path.in_kernel else "user space",
        data_path_reason=path.reason,
        mac_count=path.mac_count(),
        transport_changes=dict(node.transport_changes),
        counters={counter.name.lower(): count for counter, count in path.counters().items()} | sleeve,
        multicast_interests=_interests(node),
        unreachable=_unreachable(node, now, started),
        awaited=_awaited(node, now, started),
        refused=mesh.problems(ProblemKind.UNAUTHENTICATED, now),
        open_at="" if config.password is not None else mesh.public_address(),
    )


def ipam_report(
    allocator: Allocator, held: Mapping[str, Sequence[IPv4Interface]], incompatible: Sequence[str] = ()
) -> IpamReport:
    """The section about address allocation.

    ``held``: the addresses in use on this host, by holder. ``incompatible``: hosts that were rejected because
    they have another address range.
    """
    config, status = allocator.config, allocator.status()
    paxos = status.paxos
    return IpamReport(
        paxos=PaxosReport(elector=paxos.elector, known_nodes=paxos.known, quorum=paxos.quorum)
        if paxos
        else None,
        range=str(config.allocation_range),
        range_num_ips=config.allocation_range.num_addresses,
        active_ips=sum(map(len, held.values())),
        default_subnet=str(config.default_subnet),
        entries=[
            IpamEntry(
                token=str(entry.token),
                size=entry.size,
                peer=format_name(entry.peer),
                nickname=entry.nickname,
                is_known_peer=entry.known,
                version=entry.version,
                free=entry.free,
            )
            for entry in status.entries
        ],
        pending_claims=[
            PendingClaim(ident=claim.ident, cidr=str(claim.interface)) for claim in status.pending_claims
        ],
        pending_allocates=[request.ident for request in status.pending_allocates],
        conflicts=[
            AddressConflict(
                address=str(conflict.address),
                container=conflict.ident,
                owner=format_name(conflict.owner),
                owner_nickname=conflict.nickname,
            )
            for conflict in status.conflicts
        ],
        incompatible=list(incompatible),
        leaving=status.leaving,
    )


def dns_report(
    names: Nameserver,
    address: str,
    ttl: int,
    upstream: Sequence[str],
    upstream_reason: str = "",
    with_tombstones: bool = False,
) -> DnsReport:
    """The section about DNS. It includes the last known records of unreachable hosts (``names.absent``)."""
    return DnsReport(
        domain=names.domain,
        upstream=list(upstream),
        upstream_reason=upstream_reason,
        address=address,
        ttl=ttl,
        entries=[
            DnsEntry(
                hostname=entry.key.hostname,
                origin=format_name(entry.key.origin),
                container_id=entry.key.container,
                address=str(IPv4Address(entry.key.address)),
                version=entry.version,
                tombstone=entry.tombstone,
            )
            for entry in (*names.entries(with_tombstones), *names.absent.entries())
        ],
        failed_hosts=sorted(map(format_name, names.directory.failed)),
        drained_hosts=sorted(map(format_name, names.directory.drained)),
    )


def host_reports(node: Node) -> list[HostReport]:
    return [
        HostReport(
            name=format_name(host.id),
            nick_name=host.name,
            role=host.role.value,
            state=host.state.value,
            connected=host.connected,
            drained=host.id in node.drained,
            version=host.version,
            address=host.address[0] if host.address else "",
            key=fingerprint(host.key) if host.key else "",
        )
        for host in node.hosts.all()
    ]


def member_reports(members: MembersChannel | None) -> list[MemberReport]:
    """All hosts with a key, permanent and ephemeral; empty in a cluster without a password."""
    if members is None:
        return []
    view, origins = members.view, members.commands.origins()
    outdated = view.outdated()
    # These are sets of host keys. ``present``: the members that have not left, and were not removed.
    # ``outdated``: they have not confirmed the latest password or revocation. ``known``: all admitted keys.
    # A key is "excluded" if it was admitted elsewhere during a revocation, and has to be admitted again.
    keys_by_state = {
        "member": view.present - outdated,
        "outdated": view.present & outdated,
        "excluded": view.sets.known - view.sets.members - view.sets.revoked.keys(),
        "revoked": view.sets.revoked.keys(),
    }
    hosts = [
        MemberReport(
            name=format_name(view.hosts[key].name),
            nick_name=view.hosts[key].nickname,
            key=fingerprint(key),
            state=state,
            **_origin(view.hosts, origins.get(key)),
        )
        for state, keys in keys_by_state.items()
        for key in keys
        if key in view.hosts
    ]
    hosts += [
        MemberReport(
            name=format_name(name),
            nick_name=host.nickname,
            key=fingerprint(host.lease.key),
            state="ephemeral" if host.is_active else "removing",
            **_origin(view.hosts, Origin(by=host.lease.inviter, at=0, invited=True)),
        )
        for name, host in view.ephemeral.items()
    ]
    return sorted(hosts, key=lambda host: (host.nick_name, host.name, host.key))


def _origin(hosts: Mapping[bytes, KnownHost], origin: Origin | None) -> dict[str, Any]:
    """The fields of a ``MemberReport`` that say which host admitted the member; empty if that is unknown."""
    if origin is None or origin.by not in hosts:
        return {}
    by = hosts[origin.by]
    when = datetime.fromtimestamp(origin.at).astimezone().isoformat() if origin.at else ""
    return {
        "admitted_by": by.nickname or format_name(by.name),
        "admitted_at": when,
        "invited": origin.invited,
    }


def timestamp(wall: float) -> str:
    """A Unix time in the format of RFC 3339, in UTC."""
    return datetime.fromtimestamp(wall, UTC).strftime("%Y-%m-%dT%H:%M:%SZ")


def _peers(mesh: Mesh, versions: PeerVersions) -> list[PeerReport]:
    return [
        PeerReport(
            name=format_name(peer.name),
            nick_name=peer.nickname,
            uid=peer.uid,
            short_id=peer.short_id,
            version=peer.version,
            tulle_version=versions.version_of(peer.name),
            connections=[
                PeerConnection(
                    name=format_name(link.name),
                    nick_name=mesh.nickname(link.name),
                    address=_shown_address(link.address),
                    outbound=link.outbound,
                    established=link.established,
                )
                for link in peer.connections
            ],
        )
        for _, peer in sorted(mesh.peers().items())
    ]


def _shown_address(reported: str) -> str:
    """Convert a link's address from gossip to the usual format. Only IPv6 differs: it contains "#"."""
    address = parse_address(reported) if "#" in reported else None
    return reported if address is None else format_address(address)


def _unicast_routes(node: Node) -> list[UnicastRoute]:
    """The next hop of frames to each peer. The route to this host itself has none, so it shows a null ID."""
    ours = UnicastRoute(dest=format_name(node.mesh.self_name), via=format_name(UNKNOWN_PEER))
    return [ours] + [
        UnicastRoute(dest=format_name(peer), via=format_name(node.next_hop(peer) or hop))
        for peer, hop in sorted(node.mesh.routes.unicast.items())
    ]


def _unreachable(node: Node, now: float, started: float) -> list[UnreachableReport]:
    """The hosts that gossip does not reach.

    A host is ``forwarding`` if it has no daemon, but its kernel still forwards. If this daemon has never
    reached the daemon of such a host, the host is reported as last reached at ``started``.
    """
    forwarding, wall = node.without_daemon(now), time.time()
    reached_by_gossip = node.mesh.routes.unicast_all.keys()
    only_forwarding = forwarding - reached_by_gossip
    last_reached = dict.fromkeys(only_forwarding, started) | node.datapath.missed_time.last_reached()
    return [
        UnreachableReport(
            name=format_name(peer),
            last_reached=timestamp(wall - (now - reached)),
            forwarding=peer in forwarding,
        )
        for peer, reached in sorted(last_reached.items())
    ]


def _awaited(node: Node, now: float, started: float) -> list[str]:
    """The hosts that have been unreachable for less than ``ABSENCE``, and so may only be restarting."""
    owners = node.ipam.ring.owners if node.ipam is not None else frozenset()
    reached = node.datapath.missed_time.last_reached()
    members = node.members.view.keys.keys() if node.members is not None else frozenset()
    others = (owners | reached.keys() | members) - {node.mesh.self_name}
    away = others - node.mesh.routes.unicast_all.keys()  # gossip has no route to them
    return [format_name(peer) for peer in sorted(away) if now - reached.get(peer, started) < ABSENCE]


def _interests(node: Node) -> list[MulticastInterest]:
    return [
        MulticastInterest(
            peer=format_name(name),
            groups=[str(address_of(group)) for group in sorted(interest.groups)],
            everything=interest.everything,
        )
        for name, interest in sorted(node.multicast.channel.interests.items())
    ]


def mac_reports(mesh: Mesh, path: DataPath) -> list[MacReport]:
    """The host of each MAC address that the data path knows. This host's own have the short id None."""
    owners = mesh.short_ids
    seen = path.last_seen()
    rows = []
    for mac, short_id in sorted(path.macs().items()):
        peer = mesh.self_name if short_id is None else owners.get(short_id, UNKNOWN_PEER)
        rows.append(
            MacReport(
                mac=mac.hex(":"),
                name=format_name(peer),
                nick_name=mesh.nickname(peer),
                last_seen=timestamp(seen[mac]) if mac in seen else "",
            )
        )
    return rows
