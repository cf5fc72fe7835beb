"""The schema of the daemon's status report: the public JSON document behind ``tulle report``.

It has the keys of Weave Net's report, so that existing tools work. tulle adds keys of its own.
The status tables, the metrics and templates read only the report, so it has everything that they show.
"""

from itertools import takewhile
from typing import Any

import msgspec
from msgspec import field


class _Shape(msgspec.Struct, frozen=True, kw_only=True, rename="pascal"):
    """JSON objects with keys like ``NickName``. Empty lists are ``[]``, never null."""


class VersionCheck(_Shape, frozen=True, kw_only=True):
    """Weave Net asks a server for newer versions; tulle does not."""

    enabled: bool = False


class PeerConnection(_Shape, frozen=True, kw_only=True):
    """A connection of a peer, as reported by that peer."""

    name: str
    nick_name: str
    address: str
    outbound: bool
    established: bool


class PeerReport(_Shape, frozen=True, kw_only=True):
    """A peer. ``short_id`` None: it has none yet, or is an old version of Weave Net.

    ``version`` counts its changes. ``tulle_version`` is the version of its daemon, "" if unknown.
    """

    name: str
    nick_name: str
    uid: int = field(name="UID")
    short_id: int | None = field(name="ShortID", default=None)
    version: int
    tulle_version: str = ""
    connections: list[PeerConnection]


class UnicastRoute(_Shape, frozen=True, kw_only=True):
    """The next hop to ``dest``. For this host itself, ``via`` is all zeros."""

    dest: str
    via: str


class BroadcastRoute(_Shape, frozen=True, kw_only=True):
    """The peers to which this host forwards broadcast frames of ``source``."""

    source: str
    via: list[str] = field(default_factory=list)


class TransportAttempt(msgspec.Struct, frozen=True, kw_only=True):
    """A transport of a connection, in order of preference.

    ``state`` is "in use", "standby", "probing", "failed", or "unusable" if this connection can never use it.
    ``reason``: why it is not in use.
    """

    name: str
    state: str
    reason: str = ""


class ConnectionAttrs(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """Details of an established connection. ``name`` is the transport in use, ``mtu`` the containers' MTU.

    Also ``path_mtu`` (of the underlay, if known), ``rtt`` in milliseconds, ``loss`` (share of lost
    packets, 0 to 1), ``reason`` (why no better transport is in use) and ``transports``.
    """

    name: str = ""
    mtu: int | None = None
    encrypted: bool = False
    path_mtu: int | None = None
    rtt: float | None = None
    loss: float | None = None
    reason: str = ""
    transports: list[TransportAttempt] = field(default_factory=list, name="carriers")
    fast_path: bool | None = None
    """Whether tunnel packets skip the host's IP stack; None for a transport in user space."""
    fast_path_reason: str = ""
    """Why they do not."""
    endpoint: str = ""
    """Where WireGuard sends the packets, if that is another IP address than the connection has."""

    @property
    def degraded(self) -> bool:
        """Whether a better transport should be in use. Unusable transports are ignored."""
        better = list(takewhile(lambda attempt: attempt.state != "in use", self.transports))
        in_use = len(better) < len(self.transports)
        is_best_possible = in_use and all(attempt.state == "unusable" for attempt in better)
        return bool(self.reason) and not is_best_possible


class Traffic(_Shape, frozen=True, kw_only=True):
    """Container traffic, as counted by the data path."""

    sent_packets: int = 0
    sent_bytes: int = 0
    received_packets: int = 0
    received_bytes: int = 0


class ConnectionReport(_Shape, frozen=True, kw_only=True):
    """A connection of this host, or a target without one.

    ``state`` is one of CONNECTION_STATES. ``info`` is text: for a connection the transport and the peer (see
    ``established_info``), for a target the reason and the time of the next attempt. ``peer`` is the
    other peer's ID, for a target the last peer that responded there; "" if unknown.

    For a target: ``reason`` is that part of ``info``, ``failure`` its kind (see DialFailure), or "" if
    none is known. ``retry_in``: seconds to the next attempt. ``final``: there is no further attempt.
    ``unneeded``: it only served to find the cluster, and no host is missing there.
    """

    address: str
    outbound: bool
    state: str
    info: str
    peer: str = ""
    reason: str = ""
    failure: str = ""
    retry_in: int | None = None
    final: bool = False
    unneeded: bool = False
    attrs: ConnectionAttrs = field(default_factory=ConnectionAttrs)
    traffic: Traffic | None = None


CONNECTION_STATES = ("established", "pending", "retrying", "failed", "connecting")


class DirectPathReport(_Shape, frozen=True, kw_only=True):
    """The path to a peer without a connection.

    ``state`` is one of DIRECT_PATH_STATES. If it is "direct", the sleeve sends frames to ``address`` (UDP),
    and ``attrs`` and ``traffic`` are as for a connection. Otherwise the neighbour ``via`` forwards them,
    ``reason`` says why, and ``sealed`` whether they are encrypted so that only the peer can read them.
    ``retry_in``: seconds to the next attempt; None: the other peer decides.
    """

    peer: str
    nick_name: str
    state: str
    address: str = ""
    via: str = ""
    sealed: bool = False
    reason: str = ""
    tries: int = 0
    retry_in: float | None = None
    attrs: ConnectionAttrs = field(default_factory=ConnectionAttrs)
    traffic: Traffic | None = None


DIRECT_PATH_STATES = ("direct", "trying", "lost", "relayed")


class MacReport(_Shape, frozen=True, kw_only=True):
    """A MAC address and the peer of its container. ``last_seen`` is RFC 3339, or "" if unknown."""

    mac: str
    name: str
    nick_name: str
    last_seen: str = ""


class MulticastInterest(_Shape, frozen=True, kw_only=True):
    """The multicast groups with members at a peer. With ``everything``, it receives all groups.

    Peers without an entry receive all groups too. Link-local groups are not listed; every peer receives them.
    """

    peer: str
    groups: list[str] = field(default_factory=list)
    everything: bool = False


class UnreachableReport(_Shape, frozen=True, kw_only=True):
    """A peer whose daemon or kernel was reached since this daemon started, and is not connected now.

    ``last_reached`` is RFC 3339: the start of this daemon, if only the kernel was reached. ``forwarding``:
    its kernel still transports the frames of its containers, so only its daemon is not running.
    """

    name: str
    last_reached: str
    forwarding: bool = False


class RouterReport(_Shape, frozen=True, kw_only=True):
    """The report's section on the mesh and the data path. ``counters`` become metrics ``tulle_<key>_total``.

    ``transport_changes``: how often a connection changed to each transport. ``data_path``:
    "kernel" or "user space". ``data_path_reason``: the missing kernel features. ``host_key``: the
    fingerprint of this host's key. ``unreachable``: known peers that cannot be reached now. ``awaited``:
    the IDs of the unreachable peers that may only be restarting. ``refused``: machines that
    tried to connect recently and cannot join: address and reason. ``open_at``: a public address of this
    host, if the cluster is unauthenticated. ``idle_peers``: the IDs of the reachable peers that get a
    connection when there is traffic. ``overload_delay``: the seconds by which a lack of CPU time delays
    gossip. ``macs`` has rows only in ``GET /report``.
    """

    protocol: str = "weave"
    protocol_min_version: int = 2
    protocol_max_version: int = 2
    encryption: bool
    peer_discovery: bool
    name: str
    nick_name: str
    port: int
    peers: list[PeerReport]
    unicast_routes: list[UnicastRoute] = field(default_factory=list)
    broadcast_routes: list[BroadcastRoute] = field(default_factory=list)
    connections: list[ConnectionReport] = field(default_factory=list)
    direct_paths: list[DirectPathReport] = field(default_factory=list, name="Shortcuts")
    idle_peers: list[str] = field(default_factory=list)
    overload_delay: float = 0.0
    termination_count: int = 0
    targets: list[str] = field(default_factory=list)
    overlay_diagnostics: dict[str, Any] = field(default_factory=dict)
    trusted_subnets: list[str] = field(default_factory=list)
    interface: str = ""
    data_path: str = "kernel"
    data_path_reason: str = ""
    host_key: str = ""
    macs: list[MacReport] = field(name="MACs", default_factory=list)
    mac_count: int = field(name="MACCount", default=0)
    transport_changes: dict[str, int] = field(default_factory=dict, name="CarrierChanges")
    counters: dict[str, int] = field(default_factory=dict)
    multicast_interests: list[MulticastInterest] = field(default_factory=list)
    unreachable: list[UnreachableReport] = field(default_factory=list)
    awaited: list[str] = field(default_factory=list)
    refused: list[str] = field(default_factory=list)
    open_at: str = ""


class PaxosReport(_Shape, frozen=True, kw_only=True):
    """The Paxos election of the IPAM bootstrap. None before it starts, and after it."""

    elector: bool
    known_nodes: int
    quorum: int


class IpamEntry(_Shape, frozen=True, kw_only=True):
    """A range of one peer: ``size`` addresses from ``token``. ``free``: as last reported by the
    peer."""

    token: str
    size: int
    peer: str
    nickname: str
    is_known_peer: bool
    version: int
    free: int | None = None


class PendingClaim(_Shape, frozen=True, kw_only=True):
    """A requested address whose owner has not responded yet."""

    ident: str
    cidr: str = field(name="CIDR")


class AddressConflict(_Shape, frozen=True, kw_only=True):
    """An address in use here whose range now belongs to another peer."""

    address: str
    container: str
    owner: str
    owner_nickname: str = ""


class IpamReport(_Shape, frozen=True, kw_only=True):
    """Addresses. ``active_ips`` counts the addresses in use on this host.

    ``incompatible``: for each host that was rejected recently because of its address range, a line that
    says what to do. ``leaving``: this host is leaving the cluster and allocates no addresses.
    """

    paxos: PaxosReport | None = None
    range: str
    range_num_ips: int = field(name="RangeNumIPs")
    active_ips: int = field(name="ActiveIPs", default=0)
    default_subnet: str
    entries: list[IpamEntry] = field(default_factory=list)
    pending_claims: list[PendingClaim] = field(default_factory=list)
    pending_allocates: list[str] = field(default_factory=list)
    conflicts: list[AddressConflict] = field(default_factory=list)
    incompatible: list[str] = field(default_factory=list)
    leaving: bool = False


class DnsEntry(_Shape, frozen=True, kw_only=True):
    """A DNS record. ``tombstone`` is the Unix time of its removal; 0: it is valid."""

    hostname: str
    origin: str
    container_id: str = field(name="ContainerID")
    address: str
    version: int = 0
    tombstone: int = 0


class DnsReport(_Shape, frozen=True, kw_only=True):
    """DNS. ``domain`` ends with a dot, ``address`` is ``ip:port``, ``ttl`` is in seconds.

    ``upstream_reason``: why the DNS servers do not come from ``--resolv-conf``. ``on_this_host``:
    how processes on the host resolve container names, or how to enable that. ``failed_hosts`` and
    ``drained_hosts``: the peer IDs whose entries are avoided.
    """

    domain: str
    on_this_host: str = ""
    upstream: list[str] = field(default_factory=list)
    upstream_reason: str = ""
    address: str
    ttl: int = field(name="TTL")
    entries: list[DnsEntry] = field(default_factory=list)
    failed_hosts: list[str] = field(default_factory=list)
    drained_hosts: list[str] = field(default_factory=list)


class ContainerReport(_Shape, frozen=True, kw_only=True):
    """A container that is attached here. The host itself is the container ``weave:expose``.

    ``name`` and ``image`` come from its engine, and are "" without an engine; CNI and Podman do not report
    the image. ``container`` is the id in Docker. For other engines it identifies the network namespace, and
    ``engine_id`` is the id in the engine. ``allow``: its allow rules; None: it accepts all traffic.
    ``refused``: the packets that these rules dropped. ``without_masquerade``: the host's addresses that were
    exposed with that option. ``not_ready``: a ``Reason``; "" if it is ready.
    """

    container: str
    engine_id: str = field(name="EngineID", default="")
    name: str = ""
    image: str = ""
    mac: str = field(name="MAC", default="")
    interface: str = ""
    addresses: list[str] = field(default_factory=list)
    ipv6_addresses: list[str] = field(name="IPv6Addresses", default_factory=list)
    names: list[str] = field(default_factory=list)
    allow: list[str] | None = None
    refused: int = 0
    without_masquerade: list[str] = field(default_factory=list)
    not_ready: str = ""


class NetworkTotals(Traffic, frozen=True, kw_only=True):
    """What this host's containers on a network have exchanged since the daemon started."""

    network: str


class DeniedPackets(_Shape, frozen=True, kw_only=True):
    """What network policies have dropped for this node's isolated pods in one Kubernetes namespace."""

    namespace: str
    direction: str
    packets: int


class ContainerTotals(NetworkTotals, frozen=True, kw_only=True):
    """What one container has exchanged since the daemon started. ``name`` is never empty."""

    container: str
    name: str


class DockerReport(_Shape, frozen=True, kw_only=True):
    """The Docker engine, and the network driver and API proxy of this daemon for it.

    ``engine`` is "connected" or the reason why not; the others are "running", "turned off" or the reason.
    """

    engine: str
    driver: str
    proxy: str


class MemberReport(_Shape, frozen=True, kw_only=True):
    """A host with a key. ``key`` is its fingerprint, ``state`` is "member", "revoked" or one of these:

    "outdated": it has not received the latest password or revocation. "excluded": it was admitted elsewhere
    while a host was revoked, and has to be admitted again. "ephemeral": it has a lease. "removing": an
    ephemeral host that has left, or whose lease has ended.

    ``admitted_by`` is the host name or peer ID of the host that admitted it; "" for the first host.
    ``admitted_at`` (RFC 3339): when, if that is known. ``invited``: with a join token, not the password.
    """

    name: str
    nick_name: str
    key: str
    state: str
    admitted_by: str = ""
    admitted_at: str = ""
    invited: bool = False


class HostReport(_Shape, frozen=True, kw_only=True):
    """A row of the table of hosts. ``name`` is the peer ID, and ``key`` the fingerprint.

    ``role`` is "permanent", "ephemeral", "keyless" or "expelled". ``state`` says whether frames reach the
    host: "connecting", "up", "suspect", "no daemon", "hung", "failed" or "left". ``connected``: gossip
    reaches it. ``services``: if it is not connected, the Compose services that ran there, as "db of shop".
    """

    name: str
    nick_name: str
    role: str
    state: str
    connected: bool
    drained: bool = False
    version: str = ""
    address: str = ""
    key: str = ""
    services: list[str] = []


MAX_COUNTED = 100
"""The containers in ``Report.container_traffic``. This limits the number of metrics."""


class UnappliedReport(_Shape, frozen=True, kw_only=True):
    """A label or setting that is not in effect."""

    subject: str
    reason: str
    remedy: str


class ProblemReport(_Shape, frozen=True, kw_only=True):
    """A ``Problem``. ``text``: its line in ``status``. ``cause``: the index of the problem from which it
    follows. ``code`` and ``severity`` are strings, because a newer daemon may have more of them.

    Hosts send these to each other, so a new field needs a default value.
    """

    code: str
    severity: str
    text: str
    facts: str
    remedy: str
    hosts: list[str] = field(default_factory=list)
    topic: str = ""
    cause: int | None = None


class ClusterProblem(ProblemReport, frozen=True, kw_only=True):
    """A problem of any host. ``reported_by``: the peer IDs of the hosts that have it; the text is from the
    first of them. ``cause`` is an index in the cluster's list.
    """

    reported_by: list[str]


class SilentHost(_Shape, frozen=True, kw_only=True):
    """A connected host that was asked for its problems, and did not respond."""

    name: str
    nick_name: str
    reason: str


class ClusterReport(_Shape, frozen=True, kw_only=True):
    """The problems of all connected hosts, each once, and the hosts whose problems are unknown."""

    problems: list[ClusterProblem] = field(default_factory=list)
    no_response: list[SilentHost] = field(default_factory=list)


class Report(_Shape, frozen=True, kw_only=True):
    """The complete report. ``ipam``, ``dns`` and ``docker`` are None if turned off.

    Keys that Weave Net lacks:

    - ``containers``, ``docker``, ``pid``, ``network_traffic``, and ``started`` (RFC 3339).
    - ``mtu``: the containers' MTU. ``listen_host``: the value of ``--host``.
    - ``hosts``: all hosts of the cluster, including unreachable ones. ``members``: the hosts with a key.
    - ``kubernetes``: whether this host is a Kubernetes node, where remedies differ.
    - ``problems``: this host's current problems.
    - ``cluster``: the problems of all hosts; None unless the other hosts were asked.
    - ``warnings``: the text of the problems that cannot be derived from the other keys.
    - ``repairs``: how often something that other processes changed on this host was restored, by kind.
    - ``plugins``: the plugins installed for engines other than Docker.
    - ``plugin_advice``: what to do for engines that cannot use tulle, by engine.
    - ``bridge_mac``: the MAC address of this host's bridge.
    - ``container_traffic``: the traffic of the MAX_COUNTED containers that have been attached longest.
    - ``rule_notes``: which containers have allow rules, and the limits of these rules.
    - ``unapplied``: the labels and settings that are not in effect. They are among the warnings too.
    """

    ready: bool
    version: str
    version_check: VersionCheck = field(default_factory=VersionCheck)
    router: RouterReport
    ipam: IpamReport | None = field(name="IPAM", default=None)
    dns: DnsReport | None = field(name="DNS", default=None)
    containers: list[ContainerReport] = field(default_factory=list)
    hosts: list[HostReport] = field(default_factory=list)
    members: list[MemberReport] = field(default_factory=list)
    docker: DockerReport | None = None
    pid: int = 0
    mtu: int = field(name="MTU", default=0)
    container_ipv6: str = field(name="ContainerIPv6", default="always")
    listen_host: str = ""
    started: str = ""
    kubernetes: bool = False
    problems: list[ProblemReport] = field(default_factory=list)
    cluster: ClusterReport | None = None
    warnings: list[str] = field(default_factory=list)
    repairs: dict[str, int] = field(default_factory=dict)
    plugins: list[str] = field(default_factory=list)
    plugin_advice: dict[str, str] = field(default_factory=dict)
    bridge_mac: str = field(name="BridgeMAC", default="")
    network_traffic: list[NetworkTotals] = field(default_factory=list)
    container_traffic: list[ContainerTotals] = field(default_factory=list)
    denied_packets: list[DeniedPackets] = field(default_factory=list)
    rule_notes: list[str] = field(default_factory=list)
    unapplied: list[UnappliedReport] = field(default_factory=list)


def nicknames(report: Report) -> dict[str, str]:
    """The host names of all hosts, by peer ID."""
    return {host.name: host.nick_name for host in report.hosts}


def label(name: str, nick_name: str) -> str:
    """A peer for display: its peer ID, and its host name if known."""
    return f"{name}({nick_name})" if nick_name else name


def established_info(transport: str, name: str, nick_name: str, encrypted: bool | None) -> str:
    """The ``info`` of a connection: ``encrypted   fastdp 02:00:00:00:00:02(h2)``.

    ``encrypted``: whether frames are; None: there is no password, and this is not mentioned.
    """
    shield = {None: "", True: "encrypted   ", False: "unencrypted "}[encrypted]
    return f"{shield}{transport} {label(name, nick_name)}".strip()


def to_json(report: Report) -> bytes:
    return msgspec.json.format(msgspec.json.encode(report), indent=4)
