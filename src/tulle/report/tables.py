"""Formats the status report as text: the output of ``tulle status`` and ``tulle status NAME``.

The layout follows Weave Net, whose "services" are parts of the daemon, such as IPAM and DNS. So do the
report's fields: ``router`` is the mesh, the ``name`` of a host or peer is its peer ID, and ``nick_name`` its
host name. ``EXPOSED_HOST`` is the entry among the containers that stands for the host's own address.
"""

from collections import Counter
from collections.abc import Iterable, Sequence

from tulle.control_characters import escape_line
from tulle.names.short_names import truncated_id
from tulle.networks.container_reference import EXPOSED_HOST
from tulle.report.ephemeral import missing_line
from tulle.report.hosts import listed_state
from tulle.report.openness import openness
from tulle.report.problem_lines import no_response_line, problem_lines
from tulle.report.problems import ipam_status
from tulle.report.schema import (
    CONNECTION_STATES,
    DIRECT_PATH_STATES,
    ConnectionAttrs,
    ConnectionReport,
    ContainerReport,
    DirectPathReport,
    DnsReport,
    MemberReport,
    PeerReport,
    Report,
    RouterReport,
    Traffic,
    established_info,
    label,
    nicknames,
)
from tulle.report.shares import shares

_MAX_SHOWN = 10
"""The maximum number of containers that the section "containers" lists."""
_MIN_SHARE = 0.0001  # ``percentage`` shows smaller fractions as 0%


def status(report: Report) -> str:
    """The summary, and a section with details for each service."""
    return f"{summary(report)}\n{sections(report)}"


def summary(report: Report) -> str:
    """One line about hosts and containers, and the problems."""
    problems, no_response = attention(report), no_response_line(report)
    overview = _overview(report, is_healthy=not (problems or no_response))
    return _lines(filter(None, [overview, openness(report), missing_line(report), no_response])) + problems


def attention(report: Report) -> str:
    """The problems, each with what to do; "" if there are none."""
    lines = problem_lines(report)
    return "\nAttention:\n" + _lines(lines) if lines else ""


def _overview(report: Report, is_healthy: bool) -> str:
    """How many hosts and containers there are, in one line."""
    gossiping = {host.name for host in report.hosts if host.connected}
    address_owners = {share.peer for share in shares(report)}
    # A "keyless" host is not a member, as in an unauthenticated cluster. It is expected if it owns addresses.
    expected = {
        host.name
        for host in report.hosts
        if host.role == "permanent" or (host.role == "keyless" and host.name in address_owners)
    }
    known = gossiping | expected
    # Frames may fail to reach a host even if gossip does.
    connected = gossiping - {host.name for host in report.hosts if listed_state(host) == "unreachable"}
    are_some_missing = len(connected) < len(known)
    hosts = f"{len(connected)} of {len(known)} hosts" if are_some_missing else f"{len(connected)} hosts"
    attached = len({container.container for container in report.containers} - {EXPOSED_HOST})
    words = [
        f"{hosts} connected" if len(known) > 1 else "no other hosts",
        f"{attached} container{'' if attached == 1 else 's'} attached here",
        *(["no problems"] if is_healthy else []),
    ]
    return ", ".join(words)


def sections(report: Report, as_weave_net: bool = False) -> str:
    """The details, in a section for each service.

    ``as_weave_net``: call the mesh "router" and show its protocol, as Weave Net does.
    """
    router = report.router
    versions = "..".join(map(str, sorted({router.protocol_min_version, router.protocol_max_version})))
    heading = [("Service", "router"), ("Protocol", f"{router.protocol} {versions}")]
    found = [
        [("Version", report.version)],
        (heading if as_weave_net else [("Service", "mesh")]) + _mesh_rows(report),
    ]
    if report.ipam is not None:
        found.append(
            [
                ("Service", "ipam"),
                ("Status", ipam_status(report, as_weave_net)),
                ("Range", report.ipam.range),
                ("DefaultSubnet", report.ipam.default_subnet),
            ]
        )
    if report.dns is not None:
        live = sum(1 for entry in report.dns.entries if not entry.tombstone)
        found.append(
            [
                ("Service", "dns"),
                ("Domain", report.dns.domain),
                ("Upstream", _upstream(report.dns)),
                ("TTL", str(report.dns.ttl)),
                ("Entries", str(live)),
                *([("OnThisHost", report.dns.on_this_host)] if report.dns.on_this_host else []),
            ]
        )
    found.append(_container_section(report))
    return "\n".join(_section(rows) for rows in found)


def _upstream(dns: DnsReport) -> str:
    servers = ", ".join(dns.upstream) or "none"
    return f"{servers} ({dns.upstream_reason})" if dns.upstream_reason else servers


def _container_section(report: Report) -> list[tuple[str, str]]:
    # A container may be on several networks.
    by_id = {container.container: container for container in report.containers}
    attached = [container for container in by_id.values() if container.container != EXPOSED_HOST]
    names = ", ".join(
        container.name or truncated_id(container.engine_id or container.container)
        for container in attached[:_MAX_SHOWN]
    )
    more = ", ..." if len(attached) > _MAX_SHOWN else ""
    rows = [
        ("Service", "containers"),
        ("Attached", f"{len(attached)}" + (f" ({names}{more})" if names else "")),
    ]
    rows += [("Rules", note) for note in report.rule_notes]
    if report.plugins:
        rows.append(("Plugins", ", ".join(report.plugins)))
    rows += report.plugin_advice.items()
    if report.docker is None:
        return [*rows, ("Docker", "turned off")]
    docker = report.docker
    return [*rows, ("Docker", docker.engine), ("NetworkDriver", docker.driver), ("Proxy", docker.proxy)]


def _mesh_rows(report: Report) -> list[tuple[str, str]]:
    router = report.router
    own_states = Counter(connection.state for connection in router.connections)
    all_peers_states = Counter(
        "established" if connection.established else "pending"
        for peer in router.peers
        for connection in peer.connections
    )
    own_counts = _counts(own_states, CONNECTION_STATES)
    all_counts = _counts(all_peers_states, ("established", "pending"))
    return [
        ("Name", label(router.name, router.nick_name)),
        *([("HostKey", router.host_key)] if router.host_key else []),
        ("Encryption", _switch(router.encryption)),
        ("PeerDiscovery", _switch(router.peer_discovery)),
        ("Targets", str(len(router.targets))),
        ("Connections", f"{len(router.connections)}" + (f" ({own_counts})" if own_counts else "")),
        ("Peers", f"{len(router.peers)}" + (f" (with {all_counts} connections)" if all_counts else "")),
        *_direct_path_rows(router.direct_paths),
        *([("IdlePeers", f"{len(router.idle_peers)} (connected on demand)")] if router.idle_peers else []),
        ("DataPath", _data_path(router)),
        ("TrustedSubnets", ", ".join(router.trusted_subnets) or "none"),
    ]


def _data_path(router: RouterReport) -> str:
    """The row "DataPath": where frames are forwarded, and to how many hosts the slower sleeve is in use."""
    reason = f": {router.data_path_reason}" if router.data_path_reason else ""
    if router.data_path != "kernel":
        return f"{router.data_path} (slower){reason}"
    transports = [
        connection.attrs.name for connection in router.connections if connection.state == "established"
    ]
    transports += [path.attrs.name for path in router.direct_paths if path.state == "direct"]
    if "sleeve" not in transports:
        return f"kernel{reason}"
    if set(transports) == {"sleeve"}:
        return f"sleeve (slower) between hosts, kernel within this host{reason}"
    return f"sleeve (slower) to {transports.count('sleeve')} of {len(transports)} hosts, else kernel{reason}"


def _direct_path_rows(direct_paths: Sequence[DirectPathReport]) -> list[tuple[str, str]]:
    states = Counter(direct_path.state for direct_path in direct_paths)
    return [("Shortcuts", f"{len(direct_paths)} ({_counts(states, DIRECT_PATH_STATES)})")] if states else []


def targets(report: Report) -> str:
    """The addresses to which this host connects, one per line."""
    return _lines(report.router.targets)


DIRECT_PATH = "~>"
"""Marks a direct path in the column in which a connection has ``->`` or ``<-``."""


def connections(report: Report) -> str:
    """Connections of this host, targets without one, and peers that are reached without a connection."""
    router = report.router
    rows = [
        *map(_connection, router.connections),
        *(_direct_path(direct_path, report) for direct_path in router.direct_paths),
    ]
    return _lines(rows)


def _connection(connection: ConnectionReport) -> str:
    attrs = connection.attrs
    begin = f"{_arrow(connection.outbound)} {connection.address:<21} {connection.state:<11} {connection.info}"
    words = [begin, *_measures(attrs, connection.traffic)]
    if attrs.reason:
        words.append(f"({attrs.reason})")
    return " ".join(words).rstrip()


def _direct_path(direct_path: DirectPathReport, report: Report) -> str:
    """The row of a peer without a connection: its direct path, or else the relay and the reason."""
    begin = f"{DIRECT_PATH} {direct_path.address or '-':<21} {direct_path.state:<11}"
    encrypted = direct_path.attrs.encrypted if report.router.encryption else None
    info = established_info(direct_path.attrs.name, direct_path.peer, direct_path.nick_name, encrypted)
    if direct_path.state == "direct":
        measures = _measures(direct_path.attrs, direct_path.traffic)
        return " ".join((begin, info, *measures, "(direct path without a control connection)"))
    over = f"over {direct_path.via}" if direct_path.via else "not reached"
    if direct_path.via and report.router.encryption:
        over += ", encrypted end to end" if direct_path.sealed else ", which can read it"
    when = "" if direct_path.retry_in is None else f", next try in {direct_path.retry_in:.0f} s"
    return f"{begin} {info} {over} ({direct_path.reason}{when})"


def _measures(attrs: ConnectionAttrs, traffic: Traffic | None) -> list[str]:
    """The words such as ``mtu=1376`` and ``rtt=0.3ms`` in a connection's row, for the known values."""
    words = [f"endpoint={attrs.endpoint}"] if attrs.endpoint else []
    if attrs.mtu is not None:
        words.append(f"mtu={attrs.mtu}")
    if attrs.path_mtu is not None:
        words.append(f"path-mtu={attrs.path_mtu}")
    if attrs.rtt is not None:
        words.append(f"rtt={_rounded(attrs.rtt, 3)}ms")
    if attrs.loss is not None:
        words.append(f"loss={percentage(attrs.loss)}")
    if traffic is not None and (traffic.sent_bytes or traffic.received_bytes):
        words += [f"sent={size(traffic.sent_bytes)}", f"received={size(traffic.received_bytes)}"]
    if attrs.fast_path is not None:
        words.append("fast-path=on" if attrs.fast_path else f"fast-path=off ({attrs.fast_path_reason})")
    return words


def percentage(share: float) -> str:
    """A fraction from 0 to 1 as a percentage with two significant digits: ``0%``, ``0.13%``, ``12%``."""
    return f"{_rounded(share * 100, 2)}%" if share >= _MIN_SHARE else "0%"


def _rounded(value: float, digits: int) -> str:
    """A number with ``digits`` significant digits, never in the form 1e+03."""
    return f"{float(f'{value:.{digits}g}'):g}"


def size(count: int) -> str:
    """A number of bytes with three significant digits: ``0B``, ``1.23MB``."""
    value = float(count)
    for unit in ("B", "kB", "MB", "GB"):
        if value < 999.5:
            return f"{value:.3g}{unit}"
        value /= 1000
    return f"{value:.3g}TB" if value < 999.5 else f"{value:.0f}TB"


def peers(report: Report) -> str:
    """All peers with their versions and connections. This host is first, and also has its direct paths."""
    router = report.router
    ordered = sorted(router.peers, key=lambda peer: (peer.name != router.name, peer.name))
    direct = [direct_path for direct_path in router.direct_paths if direct_path.state == "direct"]
    return "".join(_peer(peer, direct if peer.name == router.name else []) for peer in ordered)


def _peer(peer: PeerReport, direct_paths: Sequence[DirectPathReport]) -> str:
    version = f" tulle {peer.tulle_version}" if peer.tulle_version else ""
    rows = [label(peer.name, peer.nick_name) + version]
    for link in peer.connections:
        other = label(link.name, link.nick_name)
        state = "established" if link.established else "pending"
        rows.append(f"   {_arrow(link.outbound)} {link.address:<21} {other:<37} {state}")
    for direct_path in direct_paths:
        other = label(direct_path.peer, direct_path.nick_name)
        rows.append(f"   {DIRECT_PATH} {direct_path.address:<21} {other:<37} {direct_path.state}")
    return _lines(rows)


def dns(report: Report) -> str:
    """DNS names: name, address, container, and the peer that registered it."""
    if report.dns is None:
        return "the DNS server is turned off (launched with --no-dns)\n"
    suffix = "." + report.dns.domain.lower()
    host_names = nicknames(report)
    engine_ids = {
        container.container: container.engine_id for container in report.containers if container.engine_id
    }
    rows = [
        (
            entry.hostname[: -len(suffix)] if entry.hostname.lower().endswith(suffix) else entry.hostname,
            entry.address,
            truncated_id(engine_ids.get(entry.container_id, entry.container_id)),
            label(entry.origin, host_names.get(entry.origin, "")),
        )
        for entry in report.dns.entries
        if not entry.tombstone
    ]
    return _table(sorted(rows), min_widths=(12, 15, 12))


def ipam(report: Report) -> str:
    """Each peer's share of the address range, this host first; then waiting requests and conflicts."""
    allocation = report.ipam
    if allocation is None:
        return "address allocation is turned off (launched with an empty --ipalloc-range)\n"
    rows = [_share_line(report, *share) for share in shares(report)] or [ipam_status(report)]
    rows += [f"waiting for an address: {ident}" for ident in allocation.pending_allocates]
    rows += [f"waiting to claim {claim.cidr}: {claim.ident}" for claim in allocation.pending_claims]
    rows += [
        f"conflict: {conflict.address} is used by {conflict.container} here but belongs to "
        f"{label(conflict.owner, conflict.owner_nickname)}"
        for conflict in allocation.conflicts
    ]
    rows += [f"refused: {text}" for text in allocation.incompatible]
    return _lines(rows)


def _share_line(report: Report, peer: str, nickname: str, addresses: int, reachable: bool) -> str:
    assert report.ipam is not None
    percent = addresses * 100 / max(report.ipam.range_num_ips, 1)
    note = f"({report.ipam.active_ips} active)" if peer == report.router.name else ""
    if not reachable:
        note = "- unreachable!"
    owner = label(peer, nickname)
    return f"{owner:<37} {addresses:8d} IPs ({percent:04.1f}% of total) {note}".rstrip()


def groups(report: Report) -> str:
    """Multicast groups with the peers that have members, then the peers that receive all groups."""
    router = report.router
    labels = {peer.name: label(peer.name, peer.nick_name) for peer in router.peers}
    listening: dict[str, list[str]] = {}  # the peers of each group
    selective = set()  # the peers that want only their own groups; all others receive every group
    for interest in router.multicast_interests:
        if not interest.everything:
            selective.add(interest.peer)
        for group in interest.groups:
            listening.setdefault(group, []).append(labels.get(interest.peer, interest.peer))
    rows = [(group, ", ".join(peers)) for group, peers in sorted(listening.items())]
    everything = [shown for name, shown in labels.items() if name not in selective]
    if everything:
        rows.append(("all groups", ", ".join(everything)))
    return _table(rows, min_widths=(15,))


def members(report: Report) -> str:
    """Hosts with a key: host name, peer ID, fingerprint, admitting host and time, state."""
    rows = (
        (member.nick_name, member.name, member.key, _origin(member), member.state)
        for member in report.members
    )
    return _table(rows, min_widths=(12, 17, 39, 30))


def _origin(member: MemberReport) -> str:
    """How, by whom and when a member was admitted."""
    if not member.admitted_by:
        return "first host"
    how = "invited by" if member.invited else "password, by"
    when = member.admitted_at[:16].replace("T", " ")  # the date, the hour and the minute
    return f"{how} {member.admitted_by} {when}".rstrip()


def ps(containers: Iterable[ContainerReport]) -> str:
    """Attached containers: id, MAC, addresses, and name in the engine."""
    rows = [
        " ".join(
            [
                truncated_id(container.engine_id or container.container),
                container.mac or "-",
                *container.addresses,
                *([f"({container.name})"] if container.name else []),
            ]
        )
        for container in containers
    ]
    return _lines(rows)


TABLES = {
    "targets": targets,
    "connections": connections,
    "peers": peers,
    "dns": dns,
    "ipam": ipam,
    "groups": groups,
    "members": members,
}
"""The tables of ``status NAME``, by name."""


def _section(rows: Sequence[tuple[str, str]]) -> str:
    return _lines(f"{key:>15}: {value}" for key, value in rows)


def _counts(counter: Counter[str], order: Sequence[str]) -> str:
    """Such as "2 established, 1 pending": the keys in ``order`` first, and no keys with a count of 0."""
    keys = [*order, *sorted(counter.keys() - set(order))]
    return ", ".join(f"{counter[key]} {key}" for key in keys if counter[key])


def _table(rows: Iterable[tuple[str, ...]], min_widths: Sequence[int]) -> str:
    """Columns as wide as their longest word, and at least ``min_widths``. The last column is not padded."""
    known = list(rows)
    widths = [max([low, *(len(row[column]) for row in known)]) for column, low in enumerate(min_widths)]
    return _lines(
        " ".join([*(word.ljust(width) for word, width in zip(row, widths, strict=False)), row[-1]])
        for row in known
    )


def _arrow(outbound: bool) -> str:
    return "->" if outbound else "<-"


def _switch(enabled: bool) -> str:
    return "enabled" if enabled else "disabled"


def _lines(rows: Iterable[str]) -> str:
    return "".join(f"{escape_line(row)}\n" for row in rows)
