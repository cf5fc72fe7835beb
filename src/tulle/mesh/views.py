"""Snapshots of connections and targets for status pages."""

from enum import StrEnum

import msgspec

from tulle.mesh.mesh_events import Address, LinkId
from tulle.mesh.peername import PeerName


class LinkState(StrEnum):
    """The state of a TCP connection.

    ``DUPLICATE``: another connection to the same peer is in use. ``PENDING``: gossip passes, but container
    frames do not. ``ESTABLISHED``: frames pass too.
    """

    HANDSHAKE = "connecting"
    DUPLICATE = "duplicate"
    PENDING = "pending"
    ESTABLISHED = "established"


class LinkView(msgspec.Struct, frozen=True):
    """One TCP connection. Fields that come from the handshake are None or empty before it.

    Times are on the monotonic clock.
    """

    link: LinkId
    state: LinkState
    remote: Address
    local: Address
    outbound: bool
    peer: PeerName | None
    nickname: str
    conn_uid: int  # an id of the connection that both ends know
    transports: tuple[str, ...]  # those that both ends offer
    encrypted: bool
    both_trusted: bool  # both ends trust each other's subnet, so frames need no encryption
    opened: float
    last_heard: float
    cluster_options: str = ""  # the peer's options that a joining host needs too, as JSON
    translated: bool = False
    """Whether there is NAT between the two hosts."""


class TargetState(StrEnum):
    """The state of an address that we dial."""

    WAITING = "waiting"  # the next attempt is not due yet, and there was no error
    CONNECTING = "connecting"  # an attempt is in progress
    RETRYING = "retrying"  # an attempt is in progress, after an error
    FAILED = "failed"  # the last attempt or connection has failed
    PENDING = "pending"  # its host has a link, but container frames do not pass
    ESTABLISHED = "established"  # its host has a link, and container frames pass
    IGNORED = "ignored"
    """The missing link is not a problem, for one of these reasons: the host has left the cluster, this host
    needs no link to it, this host lacks the address's IP version, or the address is private to another site.
    """


class DialFailure(StrEnum):
    """Why there is no connection.

    ``CLOSED``: the host responds, but no daemon listens. ``REJECTED``: a daemon responds, and one of the two
    does not accept the other. ``ITSELF``: the address is this host itself. ``HUNG``: the kernel accepts
    the connection, but the daemon sends nothing. ``SILENT``: anything else, for example
    a timeout or a lost connection.
    """

    CLOSED = "closed"
    REJECTED = "rejected"
    ITSELF = "itself"
    HUNG = "hung"
    SILENT = "silent"


class TargetView(msgspec.Struct, frozen=True):
    """An address that we dial.

    - ``target``: what the operator has configured, or the address itself if it was discovered.
    - ``address``: None while a configured DNS name is not resolved.
    - ``reason``: why the last attempt failed. ``failure`` is its machine-readable category.
    - ``retry_at``: when the next attempt is due, on the monotonic clock. ``never``: there will be no attempt.
    - ``peer``: the peer that responded there last.
    - ``unneeded``: its failure is not a problem, because the address only served to find the cluster, and no
      unreached host is expected there.
    """

    target: str
    address: Address | None
    configured: bool
    state: TargetState
    reason: str | None
    retry_at: float | None
    never: bool
    peer: PeerName | None
    failure: DialFailure | None = None
    unneeded: bool = False
