"""The schema of the daemon's status report: the public JSON document behind ``tulle report``.

``Report``, near the end, is the root. It has the keys of Weave Net's report, so that existing tools work, and
further keys of tulle's own. The status tables, the metrics and templates read only the report, so it has
everything that they show.

As in Weave Net, a host's ``name`` is its peer ID, and ``nick_name`` its host name.
"""

from itertools import takewhile
from typing import Any

import msgspec
from msgspec import field


class _Shape(msgspec.Struct, frozen=True, kw_only=True, rename="pascal"):
    """The base class for JSON objects with keys like ``NickName``. Empty lists are ``[]``, never null."""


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
    """A peer in the topology."""

    name: str
    nick_name: str
    uid: int = field(name="UID")
    short_id: int | None = field(name="ShortID", default=None)  # None: not chosen yet, or an old Weave Net
    version: int  # of the peer's description in the topology, which counts its changes
    tulle_version: str = ""  # the release of its daemon; "" if unknown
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
    """The state of one transport for one connection.

    ``state`` is "in use", "standby", "probing", "failed", or "unusable" if this connection can never use the
    transport. ``reason``: why the transport is not in use.
    """

    name: str
    state: str
    reason: str = ""


class ConnectionAttrs(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """How frames travel over an established connection or a direct path."""

    name: str = ""  # of the transport in use
    mtu: int | None = None  # the largest container packet that passes unfragmented
    encrypted: bool = False
    path_mtu: int | None = None  # the underlay's MTU, if known
    rtt: float | None = None  # in milliseconds
    loss: float | None = None  # the fraction of lost packets, 0 to 1
    reason: str = ""  # why no better transport is in use
    transports: list[TransportAttempt] = field(default_factory=list, name="carriers")  # the best first
    fast_path: bool | None = None
    """Whether tunnel packets skip the host's IP stack; None for a transport in user space."""
    fast_path_reason: str = ""
    """Why ``fast_path`` is false."""
    endpoint: str = ""
    """Where WireGuard sends the packets, if that IP address differs from the connection's."""

    @property
    def degraded(self) -> bool:
        """Whether a better transport should be in use. Unusable transports are ignored."""
        better = list(takewhile(lambda attempt: attempt.state != "in use", self.transports))
        is_any_in_use = len(better) < len(self.transports)
        is_best_possible = is_any_in_use and all(attempt.state == "unusable" for attempt in better)
        return bool(self.reason) and not is_best_possible


class Traffic(_Shape, frozen=True, kw_only=True):
    """Container traffic, as counted by the data path."""

    sent_packets: int = 0
    sent_bytes: int = 0
    received_packets: int = 0
    received_bytes: int = 0


class ConnectionReport(_Shape, frozen=True, kw_only=True):
    """A connection of this host, or a target to which this host has no connection."""

    address: str
    outbound: bool
    state: str  # one of ``CONNECTION_STATES``
    info: str  # text for users: ``established_info``, or a target's ``reason`` and next attempt
    peer: str = ""  # the other peer's ID; for a target, the last peer that responded there; "" if unknown
    # Only for a target:
    reason: str = ""  # why the last attempt failed
    failure: str = ""  # the same as a ``DialFailure``; "" if none is known
    retry_in: int | None = None  # seconds until the next attempt
    final: bool = False  # there will be no further attempt
    unneeded: bool = False  # the target only served to find the cluster, and no host is missing there
    # Only for a connection:
    attrs: ConnectionAttrs = field(default_factory=ConnectionAttrs)
    traffic: Traffic | None = None


CONNECTION_STATES = ("established", "pending", "retrying", "failed", "connecting")


class DirectPathReport(_Shape, frozen=True, kw_only=True):
    """How frames reach a peer to which this host has no connection: over a direct path, or via a relay."""

    peer: str
    nick_name: str
    state: str  # one of ``DIRECT_PATH_STATES``; in all but "direct", frames need a relay
    address: str = ""  # the UDP address of the direct path
    via: str = ""  # the neighbour that relays the frames
    sealed: bool = False  # relayed frames are encrypted so that only the peer can read them
    reason: str = ""  # why there is no direct path
    tries: int = 0  # the attempts at NAT traversal so far
    retry_in: float | None = None  # seconds until the next attempt; None: the other peer decides
    # In the state "direct", these are as for a connection:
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
    """A peer that is not connected now, but whose daemon or kernel was reached since this daemon started."""

    name: str
    last_reached: str  # RFC 3339; the start of this daemon, if only the peer's kernel was reached
    forwarding: bool = False  # its kernel still forwards its containers' frames, so only its daemon is down


class RouterReport(_Shape, frozen=True, kw_only=True):
    """The report's section on the mesh and the data path. Weave Net calls its daemon the router."""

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
    """The IDs of the reachable peers that get a connection only when there is traffic."""
    overload_delay: float = 0.0  # the seconds by which a lack of CPU time delays gossip
    termination_count: int = 0  # the connections of this host that have ended
    targets: list[str] = field(default_factory=list)
    overlay_diagnostics: dict[str, Any] = field(default_factory=dict)
    trusted_subnets: list[str] = field(default_factory=list)
    interface: str = ""
    data_path: str = "kernel"  # or "user space"
    data_path_reason: str = ""  # the missing kernel features
    host_key: str = ""  # the fingerprint of this host's key
    macs: list[MacReport] = field(name="MACs", default_factory=list)  # has rows only in ``GET /report``
    mac_count: int = field(name="MACCount", default=0)
    transport_changes: dict[str, int] = field(default_factory=dict, name="CarrierChanges")
    """How often a connection has changed to each transport."""
    counters: dict[str, int] = field(default_factory=dict)  # these become the metrics ``tulle_<key>_total``
    multicast_interests: list[MulticastInterest] = field(default_factory=list)
    unreachable: list[UnreachableReport] = field(default_factory=list)
    awaited: list[str] = field(default_factory=list)
    """The IDs of the unreachable peers that may only be restarting."""
    refused: list[str] = field(default_factory=list)
    """The machines that have tried to connect recently and cannot join, each with its address and the reason.
    """
    open_at: str = ""  # a public address of this host, if the cluster is unauthenticated


class PaxosReport(_Shape, frozen=True, kw_only=True):
    """The Paxos election of the IPAM bootstrap. The report has it only while the election is running."""

    elector: bool  # this host votes; otherwise it is an observer
    known_nodes: int  # the voting hosts that are known so far
    quorum: int  # the voting hosts that the election needs


class IpamEntry(_Shape, frozen=True, kw_only=True):
    """An entry of the ring: ``peer`` owns ``size`` addresses, beginning with the address ``token``."""

    token: str
    size: int
    peer: str
    nickname: str
    is_known_peer: bool  # the owner is this host, or is reachable
    version: int
    free: int | None = None  # the free addresses, as last reported by the owner


class PendingClaim(_Shape, frozen=True, kw_only=True):
    """A request for a specific address, whose owner has not responded yet."""

    ident: str
    cidr: str = field(name="CIDR")


class AddressConflict(_Shape, frozen=True, kw_only=True):
    """An address in use here whose range now belongs to another peer."""

    address: str
    container: str
    owner: str
    owner_nickname: str = ""


class IpamReport(_Shape, frozen=True, kw_only=True):
    """The report's section on address allocation."""

    paxos: PaxosReport | None = None
    range: str
    range_num_ips: int = field(name="RangeNumIPs")
    active_ips: int = field(name="ActiveIPs", default=0)  # the addresses in use on this host
    default_subnet: str
    entries: list[IpamEntry] = field(default_factory=list)
    pending_claims: list[PendingClaim] = field(default_factory=list)
    pending_allocates: list[str] = field(default_factory=list)  # the idents that wait for any free address
    conflicts: list[AddressConflict] = field(default_factory=list)
    incompatible: list[str] = field(default_factory=list)
    """For each host that was rejected recently because of its address range, a line that says what to do."""
    leaving: bool = False  # this host is leaving the cluster, and allocates no addresses


class DnsEntry(_Shape, frozen=True, kw_only=True):
    """A DNS record of the host ``origin``. ``tombstone`` is the Unix time of its removal; 0: it is valid."""

    hostname: str
    origin: str
    container_id: str = field(name="ContainerID")
    address: str
    version: int = 0
    tombstone: int = 0


class DnsReport(_Shape, frozen=True, kw_only=True):
    """The report's section on DNS."""

    domain: str  # ends with a dot
    on_this_host: str = ""  # how processes on the host resolve container names, or how to enable that
    upstream: list[str] = field(default_factory=list)  # the DNS servers for other domains
    upstream_reason: str = ""  # why these servers do not come from ``--resolv-conf``
    address: str  # ``ip:port``
    ttl: int = field(name="TTL")  # in seconds
    entries: list[DnsEntry] = field(default_factory=list)
    # The peer IDs of the hosts whose entries DNS answers avoid:
    failed_hosts: list[str] = field(default_factory=list)
    drained_hosts: list[str] = field(default_factory=list)


class ContainerReport(_Shape, frozen=True, kw_only=True):
    """A container on one network of this host. The host itself is the container ``weave:expose``."""

    container: str  # Docker's container id; with other engines, it identifies the network namespace
    engine_id: str = field(name="EngineID", default="")  # its id in Podman or a CNI runtime
    name: str = ""  # in its engine; "" without an engine
    image: str = ""  # "" without an engine, and with CNI and Podman, which do not report it
    mac: str = field(name="MAC", default="")
    interface: str = ""
    addresses: list[str] = field(default_factory=list)
    ipv6_addresses: list[str] = field(name="IPv6Addresses", default_factory=list)
    names: list[str] = field(default_factory=list)  # its DNS names
    allow: list[str] | None = None  # its allow rules; None: it accepts all traffic
    refused: int = 0  # the packets that these rules have dropped
    without_masquerade: list[str] = field(default_factory=list)
    """Only for the host itself: its addresses that were exposed without masquerading."""
    not_ready: str = ""  # a ``names.readiness.Reason``; "" if the container is ready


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
    """The state of the Docker engine, and of this daemon's network driver and API proxy for it."""

    engine: str  # "connected", or the reason why not
    driver: str  # "running", "starting", "turned off" or "failed: REASON"
    proxy: str  # like ``driver``


class MemberReport(_Shape, frozen=True, kw_only=True):
    """A host with a host key. ``state`` is "member", "revoked" or one of these:

    - "outdated": it has not received the latest password or revocation.
    - "excluded": it was admitted elsewhere while a host was being revoked, and has to be admitted again.
    - "ephemeral": it has a lease.
    - "removing": it is an ephemeral host that has left, or whose lease has ended.
    """

    name: str
    nick_name: str
    key: str  # the fingerprint of its host key
    state: str
    admitted_by: str = ""  # the host name or peer ID of the host that admitted it; "" for the first host
    admitted_at: str = ""  # RFC 3339; "" if unknown
    invited: bool = False  # it joined with a join token, not with the password


class HostReport(_Shape, frozen=True, kw_only=True):
    """A host of the cluster, as ``tulle host ls`` lists it."""

    name: str
    nick_name: str
    role: str
    """Its membership: "permanent", "ephemeral", "expelled" or "keyless". A host is keyless if the cluster is
    unauthenticated, if it runs Weave Net, or if it was removed."""
    state: str
    """Whether frames reach it: "connecting", "up", "suspect", "no daemon", "hung", "failed" or "left"."""
    connected: bool  # gossip reaches it
    drained: bool = False
    version: str = ""
    address: str = ""
    key: str = ""  # the fingerprint of its host key
    services: list[str] = []  # if it is not connected: the Compose services that ran there, as "db of shop"


MAX_COUNTED = 100
"""The maximum number of containers in ``Report.container_traffic``. This limits the number of metrics."""


class UnappliedReport(_Shape, frozen=True, kw_only=True):
    """A label or setting that is not in effect."""

    subject: str
    reason: str
    remedy: str


class ProblemReport(_Shape, frozen=True, kw_only=True):
    """A ``Problem`` as the API serves it. Hosts exchange these too, so a new field needs a default.

    ``code`` and ``severity`` are strings instead of enums, because a newer daemon may have more values.
    """

    code: str
    severity: str
    text: str  # its line in ``status``
    facts: str  # what is wrong
    remedy: str
    hosts: list[str] = field(default_factory=list)  # the peer IDs of the hosts that it is about
    topic: str = ""  # if set, problems with the same code and topic are one problem in different words
    cause: int | None = None  # the index, in the same list, of the problem from which it follows


class ClusterProblem(ProblemReport, frozen=True, kw_only=True):
    """A problem in the merged list of all hosts.

    ``reported_by``: the peer IDs of the hosts that have the problem. The text is from the first of these
    hosts.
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
    container_ipv6: str = field(name="ContainerIPv6", default="always")  # or "on-request"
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
    """The ``info`` of a connection, such as ``encrypted   fastdp 02:00:00:00:00:02(h2)``.

    ``encrypted``: whether frames are encrypted. It is None in an unauthenticated cluster, where the word is
    left out.
    """
    prefix = {None: "", True: "encrypted   ", False: "unencrypted "}[encrypted]
    return f"{prefix}{transport} {label(name, nick_name)}".strip()


def to_json(report: Report) -> bytes:
    return msgspec.json.format(msgspec.json.encode(report), indent=4)
