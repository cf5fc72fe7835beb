"""Writes the nftables tables of a kernel relay. With them, two hosts without a direct path exchange WireGuard
messages through a third host, entirely in the kernel. The two hosts are the *ends*, and the relay calls them
its *clients*. A host can be an end and a relay at the same time.

The relay gives each client a number, its *slot*. Bytes 2 and 3 of a WireGuard message, which are otherwise
zero, carry the slots of sender and receiver. WireGuard needs a distinct endpoint for each peer. So an end
addresses each relayed peer at an *alias port* of the relay's address, which never appears on the wire. A
message from A to B takes these steps:

1. A's WireGuard sends to B's alias port. A rule on A writes both slots, and sets the relay's real port.
2. The relay checks A's address, adds ``FORWARDED`` to A's slot, and sends the message to the client in B's
   slot. ``FORWARDED`` tells B that the message is for B itself, even if B is also a relay.
3. A rule on B clears the slots, and passes the message to WireGuard as coming from A's alias port.

The ends' rules run before all other packet filters when sending, and after them when receiving. The relay
receives a message like any other for the mesh port, and sends a copy (``dup``) as its own packet. So it needs
no IP forwarding, and firewalls and NAT routers see only the mesh's connections.

Two kernel features need a workaround:

- GRO merges received datagrams, and a rule then changes only the first of them. So GRO is turned off for the
  mesh's socket. But interfaces with ``rx-gro-list`` or ``rx-udp-gro-forwarding`` merge regardless
  (``udp_gro_receive`` in Linux 6.12's net/ipv4/udp_offload.c). GRO never merges datagrams with different TTLs
  (``inet_gro_flush``), so ends and relay alternate between two TTLs.
- The qdisc ``fq`` would drop the relay's copies; see ``fair_queue``.

Each ``RelayedPath`` and ``RelayClient`` is also written as a rule's comment, from which the next daemon reads
it.
"""

import asyncio
import logging
import threading
import time
from collections.abc import Callable, Iterable, Iterator
from functools import partial

import msgspec

from tulle.datapath.relay_tables import ALIAS_PORTS, FORWARDED, RelayClient, RelayedPath, RelayTables
from tulle.datapath.wireguard import PORT_OFFSET
from tulle.host.firewall.tables import RELAY, OwnTables
from tulle.host.firewall.wireguard_rules import datagram_bytes, message_forms, rewriting
from tulle.host.netlink import interfaces
from tulle.host.nftables import nft
from tulle.host.nftables.expressions import ACCEPT, DROP, Expression, field, jump, match, put
from tulle.host.reconcile.reconciler import Difference
from tulle.host.wireguard import fair_queue
from tulle.mesh.peer_addresses import is_ipv6
from tulle.problems import Code, Problem

log = logging.getLogger(__name__)

TABLE = RELAY[4].name
_CHAINS = (
    nft.Chain("receivers"),
    nft.Chain("senders"),
    nft.Chain("arriving", "input", "filter", 311),  # this priority is after other packet filters
    nft.Chain("leaving", "output", "filter", -311),  # and this one is before them
)
_BOTH_SLOTS, _SENDER_SLOT, _RECEIVER_SLOT = datagram_bytes(2, 2), datagram_bytes(2, 1), datagram_bytes(3, 1)
"""Fields of the UDP payload, by offset and length."""
_SOURCE_PORT, _DESTINATION_PORT = field("udp", "sport"), field("udp", "dport")
_LABELS: dict[type, str] = {RelayedPath: "path", RelayClient: "client"}
_TTLS = 96, 97
"""The two alternating TTLs. Neither is a usual default, so GRO also cannot merge a relayed message with a
direct message between the same two ports.
"""
REJECTION_LIFETIME = 600.0
"""Seconds for which ``status`` reports that the kernel has rejected the rules. Hosts that still need the
relay try it again within this time.
"""


class RelayRules:
    """Keeps the nftables tables equal to a ``RelayTables``. It is a ``Part`` of the reconciler.

    ``tables`` is the desired state, and not an nftables table: the ``paths`` on which this host is an end,
    and the ``clients`` that it relays for. ``set_gro`` turns GRO on or off for the mesh's socket.
    """

    def __init__(self, own_tables: OwnTables, mesh_port: int, set_gro: Callable[[bool], None]) -> None:
        """Takes over the tables of an earlier daemon. Blocking. Raises OSError."""
        self._port, self._set_gro = mesh_port, set_gro
        self._owned = {table.family: own_tables.own(table) for table in RELAY.values()}
        """The two nftables tables, by family: "ip" and "ip6"."""
        self._lock = threading.Lock()
        self._is_written = False  # whether the last write has succeeded. Otherwise ``differences`` retries
        self._rejection, self._rejected_at = "", 0.0  # the kernel's last error, and its time
        comments = [comment for table in self._owned.values() for comment in table.comments()]
        self.tables = RelayTables(_parse(comments, RelayedPath), _parse(comments, RelayClient))
        self._was_relay = bool(self.tables.clients)  # at the last ``_fair_queue_differences``
        self.use(self.tables)

    def use(self, tables: RelayTables) -> None:
        """Write the rules for these tables.

        It blocks, because they must change before WireGuard's endpoints.
        """
        self.tables = tables
        self._set_gro(tables == RelayTables())  # GRO is on only while nothing is relayed
        self._try_write()

    def problems(self) -> list[Problem]:
        """Report if the kernel has recently rejected the rules, for example because it lacks ``dup``.

        Only a host that takes part in a kernel relay has such rules. Without a kernel relay, the frames take
        the sleeve.
        """
        if not self._rejection or time.monotonic() >= self._rejected_at + REJECTION_LIFETIME:
            return []
        return [
            Problem(
                Code.TRANSPORT_DEGRADED,
                f"this host's kernel rejects the nftables table {TABLE} ({self._rejection}), so relayed"
                " traffic needs another relay or the slower sleeve",
                "run `modprobe -a nft_dup_ipv4 nft_dup_ipv6 nft_numgen`, or boot a kernel that has them",
            )
        ]

    async def differences(self, complete: bool) -> list[Difference]:
        """See ``Part``. ``complete`` is False if the kernel has sent no notification since the last check."""
        if not self._is_written:
            await asyncio.to_thread(self._try_write)
            return []
        restore = partial(asyncio.to_thread, self._write)
        changed = [
            found for table in self._owned.values() for found in await table.differences(complete, restore)
        ]
        return changed + await self._fair_queue_differences(complete)

    async def _fair_queue_differences(self, complete: bool) -> list[Difference]:
        """On a relay: the interfaces with ``fq`` that lack the program of ``fair_queue``.

        If this host has just stopped being a relay, the programs are removed.
        """
        is_relay = bool(self.tables.clients)
        role_changed = is_relay != self._was_relay
        self._was_relay = is_relay
        if role_changed and not is_relay:
            await asyncio.to_thread(fair_queue.remove_programs)
        if not is_relay or not (complete or role_changed):
            return []
        return [
            Difference(
                kind="program",
                what=f"the program that lets relayed packets pass fq on {interfaces.name_of(link)}",
                wrong="is missing",
                restore=partial(asyncio.to_thread, fair_queue.prepare, link),
                expected=True,  # this is normal, so the repair is neither counted nor logged
            )
            for link in await asyncio.to_thread(fair_queue.unprepared_links)
        ]

    def _try_write(self) -> None:
        try:
            self._write()
        except OSError as error:
            if not self.problems():  # log only the first of a series of rejections
                log.warning("the kernel rejected the rules for relays; this is tried again: %s", error)
            self._rejection, self._rejected_at = error.strerror or str(error), time.monotonic()
        else:
            if self.tables != RelayTables():  # empty tables do not show that the kernel accepts the rules
                self._rejection = ""

    def _write(self) -> None:
        with self._lock:
            self._is_written = False
            for family, owned in self._owned.items():
                owned.write(owned.table.commands(_CHAINS, _rules(self.tables, family, self._port)))
            self._is_written = True


def _rules(tables: RelayTables, family: str, mesh_port: int) -> list[nft.Rule]:
    """All rules of one IP family.

    The base chain ``leaving`` has step 1. ``arriving`` sends WireGuard's messages to ``senders``, which
    checks their source, and has step 3. On a relay, ``senders`` continues with ``receivers``, which sends the
    copy.
    """
    paths = _of_family(tables.paths, family)
    to_alias = match(_DESTINATION_PORT, {"range": [ALIAS_PORTS[0], ALIAS_PORTS[-1]]})
    # A rule is (chain, comment, expressions). ``rewriting`` builds the rules that change a received packet,
    # from a chain, a comment, the conditions, the changes, and the final statements.
    rules: list[nft.Rule] = [
        ("leaving", "", [to_alias, match(field(family, "daddr"), relay_ip), *_alternate_ttl(family)])
        for relay_ip in sorted({path.ip for path in paths})
    ]
    for path in paths:
        rules += _path_rules(path, family, mesh_port + PORT_OFFSET)
    for client in _of_family(tables.clients, family):
        rules += _client_rules(client, family, mesh_port)
    if not rules:
        return []
    rules.append(("arriving", "other traffic", [match(field("th", "dport"), mesh_port, "!="), ACCEPT]))
    # One rule for each kind of WireGuard message. Of its three reserved bytes, only the first is still zero.
    for name, form in message_forms(reserved=1).items():
        conditions = [match(_DESTINATION_PORT, mesh_port), *form]
        rules.append(("arriving", f"relayed {name}", [*conditions, jump("senders")]))
    not_from_wireguard = match(field("th", "sport"), mesh_port + PORT_OFFSET, "!=")
    if tables.paths:  # only an end has rules in ``leaving``, which other traffic should skip
        rules.insert(0, ("leaving", "other traffic", [not_from_wireguard, ACCEPT]))
    return rules


def _path_rules(path: RelayedPath, family: str, wireguard_port: int) -> Iterator[nft.Rule]:
    """Steps 1 and 3, on an end."""
    to_alias = [match(_DESTINATION_PORT, path.alias_port), match(field(family, "daddr"), path.ip)]
    add_slots = put(_BOTH_SLOTS, _slots(sender=path.own_slot, receiver=path.peer_slot))
    yield "leaving", _comment(path), [*to_alias, add_slots, put(_DESTINATION_PORT, path.port), ACCEPT]

    from_peer = match(_BOTH_SLOTS, _slots(sender=path.peer_slot + FORWARDED, receiver=path.own_slot))
    from_relay = [match(field(family, "saddr"), path.ip), match(_SOURCE_PORT, path.port)]
    ports = [put(_SOURCE_PORT, path.alias_port), put(_DESTINATION_PORT, wireguard_port)]
    yield from rewriting("senders", "", [from_peer, *from_relay], [put(_BOTH_SLOTS, 0), *ports], ACCEPT)


def _slots(sender: int, receiver: int) -> int:
    """The value of ``_BOTH_SLOTS``."""
    return (sender << 8) | receiver


def _client_rules(client: RelayClient, family: str, mesh_port: int) -> Iterator[nft.Rule]:
    """Step 2, on the relay: with this client as the sender, and as the receiver."""
    source, destination = field(family, "saddr"), field(family, "daddr")
    from_client = [
        match(_SENDER_SLOT, client.slot),
        match(source, client.ip),
        match(_SOURCE_PORT, client.port),
    ]
    forwarded = [put(_SENDER_SLOT, client.slot + FORWARDED)]
    yield from rewriting("senders", _comment(client), from_client, forwarded, jump("receivers"))

    addresses = [put(source, client.local_ip), put(destination, client.ip)]
    ports = [put(_SOURCE_PORT, mesh_port), put(_DESTINATION_PORT, client.port)]
    send = {"dup": {"addr": client.ip}}
    to_client = match(_RECEIVER_SLOT, client.slot)
    yield "receivers", "", [to_client, *_alternate_ttl(family)]
    yield from rewriting("receivers", "", [to_client], [*addresses, *ports], send, DROP)


def _alternate_ttl(family: str) -> list[Expression]:
    """The end of a rule that sets the first TTL, and for every other packet the second TTL instead."""
    ttl = field(family, "ttl" if family == "ip" else "hoplimit")
    every_other = match({"numgen": {"mode": "inc", "mod": 2}}, 0)
    return [put(ttl, _TTLS[0]), every_other, put(ttl, _TTLS[1])]


def _of_family[Entry: (RelayedPath, RelayClient)](entries: Iterable[Entry], family: str) -> list[Entry]:
    return sorted(entry for entry in entries if is_ipv6(entry.ip) == (family == "ip6"))


def _comment(entry: RelayedPath | RelayClient) -> str:
    return " ".join([_LABELS[type(entry)], *map(str, msgspec.structs.astuple(entry))])


def _parse[Entry: (RelayedPath, RelayClient)](comments: Iterable[str], kind: type[Entry]) -> frozenset[Entry]:
    """The entries of this kind in the rules' comments; the inverse of ``_comment``."""
    rows = [words[1:] for words in map(str.split, comments) if words[:1] == [_LABELS[kind]]]
    try:
        return frozenset(msgspec.convert(row, kind, strict=False) for row in rows)
    except msgspec.ValidationError as error:
        log.warning("the table %s has an unreadable entry, so relays are arranged again: %s", TABLE, error)
        return frozenset()
