"""Builds the rows of ``tulle status connections``, of which there are three kinds:

- ``link_report``: a link, with the transport in use. Its transports are listed best first.
- ``target_reports``: a target without a link, with the reason and the time of the next attempt.
- ``direct_path_reports``: a peer without a link, to which NAT traversal has tried to open a direct path. The
  path's ``traversal`` records the attempts, and is ``WORKING`` while the path works.

The parameter ``path`` is this host's data path, not a path to a peer.

A row's ``attrs`` describe the transport in use. ``_attributes`` creates them, and each function ``_with_*``
returns them with further details, or unchanged if these do not apply to the transport.
"""

from collections.abc import Sequence
from itertools import takewhile

from msgspec import structs

from tulle.datapath.sleeve.commands import UdpAddress
from tulle.datapath.tables import ShortId
from tulle.datapath.transport import TransportState, TransportStatus
from tulle.datapath.wireguard import WireguardTransport
from tulle.host.sockets.path_mtu import path_mtu
from tulle.host.userspace.path import DataPath
from tulle.host.vxlan.device import KernelPath
from tulle.mesh.peer_addresses import format_address
from tulle.mesh.peername import PeerName, format_name
from tulle.mesh.views import DialFailure, LinkState, LinkView, TargetState, TargetView
from tulle.mtu import largest_unfragmented
from tulle.node.direct_paths import DirectPathView
from tulle.node.nat_traversal.traversal import Path
from tulle.node.node import Node
from tulle.report.schema import (
    ConnectionAttrs,
    ConnectionReport,
    DirectPathReport,
    Traffic,
    TransportAttempt,
    established_info,
)

_UNCONNECTED = (TargetState.WAITING, TargetState.CONNECTING, TargetState.RETRYING, TargetState.FAILED)
_USUAL_HANDSHAKE = 1.0
"""Seconds for which a target in its handshake is reported only as a link, without its last failure."""
_HANDSHAKE_FAILURES = (DialFailure.HUNG, DialFailure.REJECTED)
"""These failures are reported even while the target has a new link, because its handshake may fail again."""

_ATTEMPT = {
    TransportState.ESTABLISHED: "standby",
    TransportState.TRYING: "probing",
    TransportState.LOST: "failed",
    TransportState.UNUSABLE: "unusable",
}
"""The word that ``status`` shows for the state of a transport that is not in use."""


def link_report(node: Node, path: DataPath, link: LinkView, now: float) -> ConnectionReport:
    address = format_address(link.remote)
    if link.peer is None or link.state in (LinkState.HANDSHAKE, LinkState.DUPLICATE):
        return ConnectionReport(
            address=address, outbound=link.outbound, state="connecting", info="handshake under way"
        )
    peer = node.mesh.peers().get(link.peer)
    statuses = node.transports.statuses(link.link, now)
    in_use = node.transports.chosen(link.link) or ""  # the transport's name; "" while no transport works
    # The reason says why each better transport is not in use.
    better = takewhile(lambda name_and_status: name_and_status[0] != in_use, statuses)
    reason = "; ".join(f"{name}: {status.reason}" for name, status in better)
    encrypted = link.encrypted and not link.both_trusted  # within trusted subnets, frames are not encrypted
    has_password = node.mesh.config.password is not None
    shown_encrypted = encrypted if has_password else None  # None: the text does not mention encryption
    attrs = _attributes(
        name=in_use,
        status=dict(statuses).get(in_use),
        encrypted=encrypted,
        reason=reason,
        transports=_attempts(in_use, statuses),
    )
    attrs = _with_endpoint(attrs, link.remote[0], node.datapath.wireguard.endpoint_in_use(link.peer))
    return ConnectionReport(
        address=address,
        outbound=link.outbound,
        state="established" if link.state is LinkState.ESTABLISHED else "pending",
        info=established_info(in_use, format_name(link.peer), link.nickname, shown_encrypted),
        peer=format_name(link.peer),
        attrs=_with_fast_path(attrs, path, peer.short_id if peer and in_use else None),
        traffic=_traffic(path, peer.short_id if peer else None),
    )


def _attempts(in_use: str, statuses: Sequence[tuple[str, TransportStatus]]) -> list[TransportAttempt]:
    return [
        TransportAttempt(
            name=name,
            state="in use" if name == in_use else _ATTEMPT[status.state],
            reason=status.reason,
        )
        for name, status in statuses
    ]


def target_reports(node: Node, now: float) -> list[ConnectionReport]:
    """Targets without a connection, except peers that are reported as a direct path."""
    reported_as_link = {
        link.remote
        for link in node.mesh.links()
        if link.state is not LinkState.HANDSHAKE or now < link.opened + _USUAL_HANDSHAKE
    }
    reported_as_direct_path = {view.traversal.peer for view in node.direct_paths() if view.traversal.tries}

    def needs_row(view: TargetView) -> bool:
        if view.state not in _UNCONNECTED:
            return False
        if view.address in reported_as_link and view.failure not in _HANDSHAKE_FAILURES:
            return False
        # A target that the user has configured is listed even if its peer has a row as a direct path.
        return view.configured or view.peer not in reported_as_direct_path

    return [
        ConnectionReport(
            address=format_address(view.address) if view.address else view.target,
            outbound=True,
            state=view.state.value if view.state is not TargetState.WAITING else "retrying",
            info=_next_attempt(view, now),
            peer="" if view.peer is None else format_name(view.peer),
            reason=view.reason or "",
            failure=view.failure or "",
            retry_in=_retry_in(view, now),
            final=view.never,
            unneeded=view.unneeded,
        )
        for view in node.mesh.target_views()
        if needs_row(view)
    ]


def _next_attempt(view: TargetView, now: float) -> str:
    """Why there is no connection, and when the next attempt is made."""
    reason, seconds = view.reason or "", _retry_in(view, now)
    if view.never:
        return f"{reason}, retry: never"
    if seconds is None:
        return reason
    return f"{reason}, retry in {seconds} s".lstrip(", ")  # the reason can be empty


def _retry_in(view: TargetView, now: float) -> int | None:
    return None if view.never or view.retry_at is None else max(0, round(view.retry_at - now))


def direct_path_reports(node: Node, path: DataPath, now: float) -> list[DirectPathReport]:
    """All peers without a connection to which a direct path was tried."""
    return [_direct_path(node, path, view, now) for view in node.direct_paths() if view.traversal.tries]


def _direct_path(node: Node, path: DataPath, view: DirectPathView, now: float) -> DirectPathReport:
    mesh = node.mesh
    traversal = view.traversal
    works = traversal.path is Path.WORKING  # otherwise, the frames pass through a relay
    encrypted, retry_at = mesh.config.password is not None, traversal.retry_at
    peer = mesh.peers().get(traversal.peer)
    short_id = peer.short_id if peer and works else None  # None leaves out the fast path and the traffic
    attrs = _attributes(view.transport, view.status, encrypted)
    if view.endpoint is not None:
        attrs = _with_endpoint(
            attrs, view.endpoint[0], node.datapath.wireguard.endpoint_in_use(traversal.peer)
        )
    return DirectPathReport(
        peer=format_name(traversal.peer),
        nick_name=mesh.nickname(traversal.peer),
        state=traversal.path.value,
        address="" if view.endpoint is None else format_address(view.endpoint),
        via="" if works else _relay(node, traversal.peer),
        sealed=not works and node.encrypts_end_to_end(traversal.peer),
        reason=path_reason(node, view),
        tries=traversal.tries,
        retry_in=None if retry_at is None else max(0.0, round(retry_at - now, 1)),
        attrs=_with_fast_path(attrs, path, short_id),
        traffic=_traffic(path, short_id),
    )


def path_reason(node: Node, view: DirectPathView) -> str:
    """Why there is no direct path, and why a kernel relay does not replace it."""
    relay = node.datapath.failing_kernel_relay(view.traversal.peer)
    if relay is None:
        return view.traversal.reason
    name = node.mesh.nickname(relay) or format_name(relay)
    failure = (
        f"no full-size packets pass the kernel relay on {name}, so check its MTU and routes, and allow all"
        f" outgoing UDP from port {node.mesh.config.port} there"
    )
    return "; ".join(filter(None, (view.traversal.reason, failure)))


def _relay(node: Node, peer: PeerName) -> str:
    """The host name or peer ID of the neighbour that forwards frames to this peer."""
    relay = node.next_hop(peer)
    return "" if relay is None or relay == peer else node.mesh.nickname(relay) or format_name(relay)


def _attributes(
    name: str,
    status: TransportStatus | None,
    encrypted: bool,
    reason: str = "",
    transports: Sequence[TransportAttempt] = (),
) -> ConnectionAttrs:
    """Describe the transport ``name``, which is in use.

    While no transport works, ``status`` is None, and ``encrypted`` says whether traffic will be encrypted.
    """
    if status is None:
        return ConnectionAttrs(name=name, encrypted=encrypted, reason=reason, transports=list(transports))
    return ConnectionAttrs(
        name=name,
        mtu=status.mtu,
        encrypted=status.encrypted,
        path_mtu=status.path_mtu,
        rtt=None if status.rtt is None else round(status.rtt * 1000, 3),
        loss=None if status.loss is None else round(status.loss, 5),
        reason=reason,
        transports=list(transports),
    )


def _with_endpoint(attrs: ConnectionAttrs, address: str, in_kernel: UdpAddress | None) -> ConnectionAttrs:
    """For WireGuard, add the path MTU, and the endpoint if it is not at the peer's ``address``.

    ``in_kernel`` is the endpoint to which the WireGuard device sends this peer's packets.
    """
    if attrs.name == WireguardTransport.name and in_kernel is not None and in_kernel.ip != address:
        return _with_path_mtu(structs.replace(attrs, endpoint=format_address(in_kernel)), in_kernel.ip)
    return _with_path_mtu(attrs, address)


def _with_path_mtu(attrs: ConnectionAttrs, address: str) -> ConnectionAttrs:
    """For WireGuard, add the path MTU that the kernel's route to ``address`` has, and fit the MTU to it.

    WireGuard's probes cannot measure the path MTU, because large probes are fragmented and still arrive.
    """
    if attrs.name != WireguardTransport.name or attrs.mtu is None:
        return attrs
    found = path_mtu(address)
    if found is None:
        return attrs
    return structs.replace(
        attrs, mtu=largest_unfragmented(attrs.mtu, found, ipv6=":" in address), path_mtu=found
    )


def _with_fast_path(attrs: ConnectionAttrs, path: DataPath, short_id: int | None) -> ConnectionAttrs:
    """The attributes with the state of the fast path, if the kernel sends this peer's frames."""
    if short_id is None or not isinstance(path, KernelPath):
        return attrs
    obstacle = path.fast_path.obstacle(ShortId(short_id))  # why the fast path is off; "" if it is on
    if obstacle is None:  # the fast path exists only for VXLAN tunnels
        return attrs
    return structs.replace(attrs, fast_path=obstacle == "", fast_path_reason=obstacle)


def _traffic(path: DataPath, short_id: int | None) -> Traffic | None:
    """The packets and bytes exchanged with a peer over the data path."""
    if short_id is None:
        return None
    counted = path.traffic(ShortId(short_id))
    return Traffic(
        sent_packets=counted.tx_packets,
        sent_bytes=counted.tx_bytes,
        received_packets=counted.rx_packets,
        received_bytes=counted.rx_bytes,
    )
