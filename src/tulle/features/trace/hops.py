"""Tells ``tulle trace`` how this host sends frames to another host, or why it cannot.

Frames take the link to that host, a direct path from NAT traversal, or a route through other hosts (``via``).
The result is a ``Hop``, which is read from this host's status report. ``here`` and ``there`` are the names of
the two hosts.

In the report, the ``name`` of a host is its peer ID, and ``router`` is this host. ``router.connections`` has
failed dials as well as links. The ``attrs`` of a link or path describe its transport (``attrs.name``).
"""

import asyncio
from collections.abc import Awaitable, Callable
from ipaddress import ip_address
from itertools import takewhile

import msgspec

from tulle.core.node.rpc import Rpc
from tulle.errors import UserError
from tulle.features.trace import requests
from tulle.host.concurrency.threads import run_in_new_thread
from tulle.host.firewall.foreign.drops import find_drops
from tulle.host.probes import packets
from tulle.kubernetes_remedies import DAEMON_PODS, RESET_NODE
from tulle.mesh.mesh_events import Address
from tulle.mesh.peername import format_name, parse_name
from tulle.mesh.views import DialFailure
from tulle.node.hosts import Host, Hosts, Role
from tulle.node.nat_traversal.rendezvous import NO_COMMON_FAMILY
from tulle.remedies import START
from tulle.report.schema import ConnectionAttrs, Report, nicknames
from tulle.trace.facts import Hop, PortAnswer

NOT_MEMBERS = ("revoked", "excluded")
"""The states of hosts that are no longer members. A revoked host must be reset before it can return. An
excluded host was admitted during another host's revocation, and only needs to be admitted again."""
SECONDS = 1.0
"""How long to wait for the reply to a probe, and to watch which firewall rules drop packets."""


class Hops:
    """Serves the requests about the path to another host, and about dropped packets."""

    def __init__(self, rpc: Rpc, hosts: Hosts, report: Callable[[], Awaitable[Report]]) -> None:
        self._hosts = hosts
        self._report = report
        rpc.serve(requests.HOP, self.hop)
        rpc.serve(requests.HOST, self.host)
        rpc.serve(requests.DROPS, self.drops)

    async def hop(self, peer_id: str) -> Hop:
        """The next hop from here to the host with this peer ID, or why there is none.

        The first that works applies: the link, a direct path, or a route through another host.
        """
        peer, report = _parsed(peer_id), await self._report()
        router, names = report.router, nicknames(report)
        here, there = router.nick_name, names.get(peer) or peer
        # Reversed, so that a host's first entry wins: later entries are failed dials to its other addresses.
        links = {connection.peer: connection for connection in router.connections[::-1] if connection.peer}
        link = links.get(peer)
        if link is not None and link.state == "established":
            return _working_hop(here, there, link.attrs)
        direct_path = next((path for path in router.direct_paths if path.peer == peer), None)
        if direct_path is not None and direct_path.state == "direct":
            return _working_hop(here, there, direct_path.attrs)
        # Nothing direct works: the frames are relayed, or do not arrive. Both get this reason and advice.
        reason = direct_path.reason if direct_path is not None else ""
        if link is not None:
            reason = link.attrs.reason or link.reason or link.info or reason
        # The next host on the route; ``peer`` itself if there is no route.
        via = next((route.via for route in router.unicast_routes if route.dest == peer), peer)
        is_relayed = via != peer
        is_pending = link is not None and link.state == "pending"  # connected, but no frames pass
        advice = _how_to_connect(report, there, reason)
        if not is_relayed and is_pending:
            problem = "the daemons are connected, but no packets of containers get through"
            return Hop(at=here, to=there, problem=problem, advice=advice)
        if not is_relayed:
            rejected = link is not None and link.failure == DialFailure.REJECTED
            return await self._unreachable(report, peer, there, reason, rejected)
        # The frames are relayed, so the hop has the transport of the link to the relay.
        hop = _working_hop(here, there, links[via].attrs if via in links else ConnectionAttrs())
        hop = msgspec.structs.replace(hop, via=names.get(via) or via, via_peer=via)
        if direct_path is not None and direct_path.sealed:  # encrypted from end to end
            hop = msgspec.structs.replace(hop, transport=direct_path.attrs.name or "sleeve", end_to_end=True)
        # In a partial mesh, a relay is normal: idle peers get a link only when there is traffic. So advise
        # only after a failure. A dial that is merely under way may have been caused by this trace's packets.
        # A ``direct_path`` that is listed here has not become direct.
        has_failed = direct_path is not None or is_pending or (link is not None and link.failure)
        is_partial_mesh = bool(router.idle_peers)
        if is_partial_mesh and not has_failed:
            return msgspec.structs.replace(hop, on_demand=True)
        return msgspec.structs.replace(hop, advice=advice)

    async def host(self, peer_id: str) -> Hop:
        """Why the host with this peer ID does not respond to RPCs, although it has a link to this host.

        Without such a link, the result has no ``problem``.
        """
        peer, report = _parsed(peer_id), await self._report()
        there = nicknames(report).get(peer) or peer
        if not _is_connected(report, peer):
            return Hop(at=report.router.nick_name, to=there)
        return await self._unreachable(report, peer, there, reason="")

    async def drops(self, _: None) -> list[str]:
        """The firewall chains of other software on this host that may be dropping packets now."""
        return await run_in_new_thread(lambda: find_drops(SECONDS))

    async def _unreachable(
        self, report: Report, peer: str, there: str, reason: str, rejected: bool = False
    ) -> Hop:
        """Find out why a host is unreachable, if necessary by probing its address, and what to do.

        ``reason``: the error of the connection to it, or "". ``rejected``: one of the two daemons does not
        accept the other.
        """
        here, states = report.router.nick_name, {member.name: member.state for member in report.members}
        host = self._hosts[parse_name(peer)]
        address = host.address
        both = peer, report.router.name  # the peer IDs of that host and of this host
        expelled = next((peer_id for peer_id in both if states.get(peer_id) in NOT_MEMBERS), None)
        if expelled is not None:
            name = there if expelled == peer else here
            problem = f"{name} was expelled from the cluster with `host revoke`"
            reset = RESET_NODE if report.kubernetes else f"run `tulle cluster leave --force` on {name}"
            first = f"{reset}, and " if states[expelled] == "revoked" else ""
            advice = f"if {name} should return, {first}launch it with the current password or a join token"
        elif rejected:
            problem, advice = f"{there} answers, but the two do not connect: {reason}", ""
        elif address is None:
            problem = f"{there} cannot be reached, and its address is not known"
            advice = _how_to_start(report, host)
        else:
            answers_ping, port_state = await _ping_and_connect(address)
            # If the host is connected, its daemon runs. A closed port must then belong to a NAT router.
            is_behind_nat = _is_connected(report, peer) and port_state == "closed"
            if port_state == "open" or is_behind_nat:
                problem = f"the daemon of {there} accepts connections, but does not take part in the cluster"
                why = reason or "it may hang, or have too much to do"
                advice = f"see `tulle status` on {there}, and its log: {why}"
            elif port_state == "closed":
                problem, advice = f"no daemon runs on {there}", _how_to_start(report, host)
            elif answers_ping:
                port = f"TCP port {address[1]}"
                problem = f"{there} answers ping, but not on {port}: a firewall drops it"
                advice = f"open {port} to {there}"
            else:
                where = f"{there} ({address[0]})"
                problem = (
                    f"{here} gets no answer from {where}: it is off, or the underlay between them is cut"
                )
                advice = "what is on the other side cannot be known from here; run `tulle trace` there, too"
                return Hop(at=here, to=there, problem=problem, advice=advice, is_silent=True)
        return Hop(at=here, to=there, problem=problem, advice=advice)


def _how_to_connect(report: Report, there: str, reason: str) -> str:
    """How to make frames pass directly between this host and ``there``, where they fail for ``reason``."""
    router, here = report.router, report.router.nick_name
    if reason == NO_COMMON_FAMILY:
        return f"for a direct path, give {here} and {there} addresses of the same IP version"
    encrypts_all = router.encryption and not router.trusted_subnets  # otherwise VXLAN needs its own port
    ports = f"port {router.port}" if encrypts_all else f"ports {router.port} and {router.port + 1}"
    return f"let UDP {ports} pass between {here} and {there}" + (f": {reason}" if reason else "")


def _how_to_start(report: Report, host: Host) -> str:
    """How to start the daemon of a host. Weave Net is mentioned only in a cluster without host keys."""
    name = host.display_name
    if host.role is Role.EPHEMERAL:
        return f"{name} is ephemeral, and is removed automatically unless it returns"
    on_host = f"start it on {name} with {START}" + (
        "" if report.members else ", or `weave launch` for Weave Net"
    )
    return f"if {name} is a node, see {DAEMON_PODS}" if report.kubernetes else on_host


async def _ping_and_connect(address: Address) -> tuple[bool, PortAnswer]:
    """Whether a host answers ping, and how its daemon's TCP port responds."""
    ip, port = ip_address(address[0]), address[1]
    return await asyncio.gather(
        run_in_new_thread(lambda: packets.ping_host(ip, SECONDS)),
        run_in_new_thread(lambda: packets.connect(ip, port, False, SECONDS)),
    )


def _is_connected(report: Report, peer: str) -> bool:
    return any(
        connection.peer == peer and connection.state in ("established", "pending")
        for connection in report.router.connections
    )


def _parsed(peer_id: str) -> str:
    """The peer ID in a request. Raises UserError."""
    try:
        return format_name(parse_name(peer_id))
    except ValueError as error:
        raise UserError(str(error)) from None


def _working_hop(here: str, there: str, attrs: ConnectionAttrs) -> Hop:
    """A hop over the connection or path with these ``attrs``, with advice if a faster transport fails."""
    # The transports are listed fastest first, so those before the current one are better.
    better = takewhile(lambda attempt: attempt.name != attrs.name, attrs.transports)
    is_slow = any(attempt.state in ("failed", "probing") for attempt in better)
    advice = f"for a faster transport than {attrs.name}: {attrs.reason}" if is_slow else ""
    return Hop(at=here, to=there, transport=attrs.name, rtt=attrs.rtt, loss=attrs.loss, advice=advice)
