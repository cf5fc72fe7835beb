"""The gossip channel for cluster-wide settings: published ports, egress gateways, VPN clients and drains.

Each setting is gossiped as an entry: a unique id, and the encoded setting as its *body*. An entry never
changes. Its removal leaves the id as a tombstone, so a host that was away cannot bring the entry back. If
both sides of a partition create the same setting, there are two entries, and removing the setting removes
both. Invalid entries are dropped, whichever host sends them.

A change by a command on this host must be on disk before other hosts learn of it:

1. The command calls ``add`` and ``remove``, which only *stage* the changes. It then calls
   ``NodeRunner.saved``, with no ``await`` before that, so that all its changes are in one write.
2. ``node.write_ahead`` writes the ``staged_records``, and passes the result to ``written``.
3. After a successful write, the changes are applied and gossiped. After a failed write, they are all dropped,
   and ``saved`` raises.

Changes from other hosts apply immediately, and are saved afterwards (``collect``).
"""

from collections.abc import Iterable, Sequence
from functools import cached_property, lru_cache
from typing import NamedTuple

import msgspec

from tulle.control_characters import is_printable
from tulle.errors import BadMessage, StorageError, UserError
from tulle.events import Save
from tulle.instant import Instant
from tulle.mesh.channel import Broadcast, Keys, Merged, Outgoing
from tulle.mesh.gossip.numbers import is_peer
from tulle.mesh.gossip.packed_message import pack, unpack
from tulle.mesh.peername import PeerName
from tulle.names.hostname import is_hostname
from tulle.networks.network import check_name
from tulle.resources.egress import Subnet, parse_check, parse_outside, shown
from tulle.resources.port_forms import MAX_PORT, check_range, parse_listen_address
from tulle.resources.vpn import Client

FORMAT = 1
KIND = "setting"
"""The kind of the stored records; the key is the id in hexadecimal digits."""
MAX_SETTINGS = 4096
MAX_REMOVED = 1 << 16
"""Maximum number of tombstones. Tombstones of settings that existed here are always kept."""
MAX_HOSTS = 16
"""Maximum number of hosts of one gateway or VPN client."""
ID_SIZE = 8
_MAX_SETTING_SIZE = 1024


class PublishedPort(msgspec.Struct, frozen=True, tag="port", array_like=True, order=True):
    """Connections to ``port`` of each host go to the port ``target`` of the containers called ``name``.

    ``network`` is the name of an isolated network, "" for the shared network.
    """

    protocol: str
    port: int
    name: str
    target: int
    network: str = ""


class ExtendedPort(PublishedPort, frozen=True, tag="extended-port"):
    """A published port with a range, an address or affinity: see ``port_forms.Port``."""

    size: int = 1
    address: str = ""
    affinity: bool = False


class Gateway(msgspec.Struct, frozen=True, tag="gateway", array_like=True, order=True, dict=True):
    """An egress gateway: the containers of all hosts reach a subnet through the first working host in a list.

    ``prefix`` is the destination subnet, and ``hosts`` are peer IDs. ``network``: the name of an isolated
    network, "" for the shared network. ``check``: the address that the hosts ping as a health check;
    "" for none.
    """

    prefix: str
    hosts: tuple[int, ...]
    network: str = ""
    check: str = ""

    @cached_property
    def subnet(self) -> Subnet:
        """The destination subnet. Raises UserError if it is not valid."""
        return parse_outside(self.prefix)

    @property
    def traffic(self) -> str:
        """A description of the gateway's traffic, for messages."""
        return f"from {self.network or 'the shared network'} to {shown(self.subnet)}"

    def subject(self, host: PeerName) -> str:
        """The key under which one of the gateway's hosts reports its health in ``gateway_reports``."""
        return f"gateway {host} {self.prefix} {self.network}"


class Drain(msgspec.Struct, frozen=True, tag="drain", array_like=True, order=True):
    """The host with this peer ID gets no new connections as backend or gateway.

    ``nickname`` is its host name, which is shown while the host is off. With ``for_shutdown``, the drain ends
    by itself when the host has gone down or its daemon has restarted.
    """

    host: int
    nickname: str
    for_shutdown: bool = False


Setting = PublishedPort | ExtendedPort | Gateway | Client | Drain


class _Message(NamedTuple):
    """Pairs of an id and a body. An empty body means that the setting was removed."""

    entries: Sequence[tuple[bytes, bytes]] = ()


class StagedChanges:
    """Changes of this host that are written in one transaction: bodies by id, empty for a removal."""

    def __init__(self) -> None:
        self.bodies: dict[bytes, bytes] = {}
        self.is_handed_over = False  # whether their write has started; later changes belong to the next write
        self.is_saved = False
        self.error: StorageError | None = None


class SettingsChannel:
    """The gossip channel "tulle-settings".

    ``restored`` are the stored records; other modules' records are ignored.
    """

    name = "tulle-settings"

    def __init__(self, restored: Iterable[tuple[str, str, bytes]] = ()) -> None:
        self.outbox: list[Outgoing] = []
        self.generation = 0  # increases with each change
        self._bodies: dict[bytes, bytes] = {}
        """The encoded settings by id, even those of a later tulle version, which ``_decoded`` lacks."""
        self._decoded: dict[bytes, Setting] = {}
        self._sorted: Sequence[Setting] | None = None  # the cache of ``all``
        self._removed: dict[bytes, None] = {}  # the tombstones
        self._unsaved: dict[bytes, Save] = {}  # applied changes that ``collect`` has not returned yet
        self.waits_for_disk = False
        """Whether this host's changes are staged; ``node.write_ahead`` sets it. Otherwise they apply
        immediately."""
        self.staged: list[StagedChanges] = []
        """Oldest first, and at most two: one that is being written, and one that gathers later changes."""
        for kind, key, value in restored:
            if kind == KIND and _is_plausible(bytes.fromhex(key), value):
                self._store(bytes.fromhex(key), value)
        self._unsaved.clear()  # the restored entries are on disk already

    def all(self) -> Sequence[Setting]:
        """Each setting once, in order, with the staged changes."""
        if self._sorted is None:
            self._sorted = sorted(
                set(self._current().values()), key=lambda setting: (type(setting).__name__, setting)
            )
        return self._sorted

    def of_kind[S: Setting](self, kind: type[S]) -> list[S]:
        return [setting for setting in self.all() if isinstance(setting, kind)]

    def add(self, ident: bytes, setting: Setting) -> None:
        """Add a setting on all hosts. ``ident`` is random, or a VPN client's digest. Raises UserError."""
        check(setting)
        if ident in self._removed:
            # Only a client's id, which is not random, can occur again.
            raise UserError("this client was removed, and cannot return; give it a new key", 409)
        if len(self._bodies) + sum(len(changes.bodies) for changes in self.staged) >= MAX_SETTINGS:
            raise UserError(f"there are {MAX_SETTINGS} ports, gateways and clients; remove some first", 409)
        if setting not in self._current().values():
            self._change({ident: msgspec.msgpack.encode(setting)})

    def remove(self, setting: Setting) -> None:
        """Remove a setting from all hosts."""
        if idents := [ident for ident, known in self._current().items() if known == setting]:
            self._change(dict.fromkeys(idents, b""))

    def staged_records(self) -> list[Save]:
        """The records of the staged changes. Report the result of their write to ``written``."""
        if not self.staged:
            return []
        (changes,) = self.staged  # no other write is in progress
        changes.is_handed_over = True
        return [Save(KIND, ident.hex(), body) for ident, body in changes.bodies.items()]

    def written(self, error: StorageError | None) -> None:
        """Apply the changes that were just written. After an ``error``, drop all staged changes instead."""
        if error is not None:
            for changes in self.staged:
                changes.error = error
            self.staged, self._sorted = [], None
        elif self.staged and self.staged[0].is_handed_over:
            changes = self.staged.pop(0)
            changes.is_saved, self._sorted = True, None
            self._apply(changes.bodies)

    def collect(self) -> Iterable[Save]:
        """The changed records since the last call."""
        unsaved, self._unsaved = self._unsaved, {}
        return unsaved.values()

    # -- the channel

    def encode_all(self, dialect: str, now: Instant) -> list[bytes]:
        return self.encode_some(dialect, frozenset((*self._bodies, *self._removed)), now)

    def encode_some(self, dialect: str, keys: Keys, now: Instant) -> list[bytes]:
        known = sorted(key for key in keys if isinstance(key, bytes) and self._has(key))
        entries = [(ident, self._bodies.get(ident, b"")) for ident in known]
        return [pack(FORMAT, (entries,))] if entries else []

    def merge(self, dialect: str, payload: bytes, sender: PeerName, broadcast: bool, now: Instant) -> Merged:
        """Merge the settings of another host. Raises BadMessage."""
        message: _Message = unpack(payload, FORMAT, _Message, "settings") or _Message()
        valid = [
            (ident, body)
            for ident, body in message.entries
            if len(ident) == ID_SIZE and _is_plausible(ident, body)
        ]
        fresh = set()
        for ident, body in valid:
            if self._store(ident, body):
                fresh.add(ident)
        received = {ident for ident, _ in valid if self._has(ident)}  # without those over a limit
        return Merged(received=frozenset(received), fresh=frozenset(fresh))

    def receive(self, dialect: str, payload: bytes, src: PeerName, now: Instant) -> None:
        """Ignored: this channel has no messages to single peers."""

    # -- inside

    def _change(self, bodies: dict[bytes, bytes]) -> None:
        if not self.waits_for_disk:
            self._apply(bodies)
            return
        if not self.staged or self.staged[-1].is_handed_over:
            self.staged.append(StagedChanges())
        self.staged[-1].bodies |= bodies
        self._sorted = None

    def _apply(self, bodies: dict[bytes, bytes]) -> None:
        for ident, body in bodies.items():
            self._store(ident, body)
        self.outbox.append(Broadcast(frozenset(bodies)))

    def _current(self) -> dict[bytes, Setting]:
        """The settings by id, as they are when all staged changes are saved."""
        current = dict(self._decoded)
        for changes in self.staged:
            for ident, body in changes.bodies.items():
                if (setting := _decode(body)) is None:
                    current.pop(ident, None)
                else:
                    current[ident] = setting
        return current

    def _has(self, ident: bytes) -> bool:
        """Whether this id has an entry or a tombstone."""
        return ident in self._bodies or ident in self._removed

    def _store(self, ident: bytes, body: bytes) -> bool:
        """Store an entry, or its removal (an empty ``body``). Returns whether that was new.

        If two entries have the same id, the body that sorts last wins on all hosts.
        """
        if ident in self._removed:
            return False
        exists = ident in self._bodies
        if body:
            is_known_or_loses = body <= self._bodies.get(ident, b"")
            if is_known_or_loses or (not exists and len(self._bodies) >= MAX_SETTINGS):
                return False
            self._bodies[ident] = body
        else:
            if not exists and len(self._removed) >= MAX_REMOVED:
                return False
            self._removed[ident] = None
            self._bodies.pop(ident, None)
        self._decoded.pop(ident, None)
        if (setting := _decode(body)) is not None:
            self._decoded[ident] = setting
        self._unsaved[ident] = Save(KIND, ident.hex(), body)
        self._sorted = None
        self.generation += 1
        return True


def _is_plausible(ident: bytes, body: bytes) -> bool:
    """Whether an entry may be stored: a valid setting, a setting of a later tulle version, or a removal.

    A VPN client's id must be its digest. Otherwise an attacker could replay a removed client under a new id.
    """
    if len(body) > _MAX_SETTING_SIZE:
        return False
    try:
        setting = _decode(body)
    except BadMessage:
        return False
    return not isinstance(setting, Client) or ident == setting.digest(ID_SIZE)


@lru_cache(MAX_SETTINGS)  # settings arrive repeatedly, and signatures are slow to verify
def _decode(body: bytes) -> Setting | None:
    """Decode a body. None for a removal, and for a setting of a later tulle version. Raises BadMessage."""
    if not body:
        return None
    try:
        tag, *_ = msgspec.msgpack.decode(body, type=list[object])
        if tag not in ("port", "extended-port", "gateway", "client", "drain"):
            return None
        setting: Setting = msgspec.msgpack.decode(body, type=Setting)
        check(setting)
    except (msgspec.MsgspecError, ValueError, RecursionError, UserError) as error:
        raise BadMessage(f"a setting of all hosts cannot be read: {error}") from None
    return setting


def check(setting: Setting) -> None:
    """Raise UserError if a setting is not valid."""
    if isinstance(setting, Drain):
        if not is_peer(setting.host) or not is_printable(setting.nickname):
            raise UserError("a drain needs the peer name and the nickname of a host")
        return
    if isinstance(setting, Client):
        _check_hosts(setting.hosts)
        setting.check()
        return
    if isinstance(setting, Gateway):
        _check_gateway(setting)
    else:
        _check_port(setting)
    if setting.network:
        check_name(setting.network)


def _check_gateway(setting: Gateway) -> None:
    if str(setting.subnet) != setting.prefix:
        raise UserError("a gateway needs a subnet like 192.168.8.0/24")
    _check_hosts(setting.hosts)
    if setting.check:
        parse_check(setting.check, setting.subnet)


def _check_hosts(hosts: Sequence[int]) -> None:
    if not 0 < len(hosts) <= MAX_HOSTS or not all(map(is_peer, hosts)):
        raise UserError(f"name 1 to {MAX_HOSTS} hosts as gateways")


def _check_port(setting: PublishedPort) -> None:
    for port in (setting.port, setting.target):
        if not 0 < port <= MAX_PORT:
            raise UserError(f"{port} is not a port: name one from 1 to {MAX_PORT}")
    if setting.protocol not in ("tcp", "udp"):
        raise UserError(f"ports of {setting.protocol!r} cannot be published; only tcp and udp")
    if isinstance(setting, ExtendedPort):
        check_range(setting.port, setting.target, setting.size)
        if setting.address and parse_listen_address(setting.address) != setting.address:
            raise UserError(f"write the address {setting.address} in its shortest form")
    if not is_hostname(f"{setting.name}."):
        raise UserError(f"{setting.name!r} is not a name of containers: name one like web")
