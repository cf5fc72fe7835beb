"""The nftables rules for the WireGuard device: they keep unencrypted frames from leaving the host, and let
WireGuard share the mesh's UDP port.

Each host has an address inside WireGuard, in the range ``INSIDE``. A VXLAN packet to such an address is not
encrypted yet, so it may only leave through the WireGuard device, even while no daemon runs. Other packets to
that range are left alone, because some clouds use it for their hosts.

WireGuard shares the mesh's UDP port with the sleeve, so that firewalls and NAT routers see one connection.
The device really listens on ``PORT_OFFSET`` above that port, and the rules rewrite the port: after all other
packet filters for incoming packets, and before them for outgoing ones.

The rules recognize WireGuard's messages by their start: a byte from 1 to 4, and three zeros. A datagram of
the sleeve begins with a random number or a Weave Net peer's ID, which may look the same, so the rules also
check a message's length and fixed parts.

A ``Rule`` is (chain, comment, expressions). ``ruleset`` defines the chains:

    chain           hook            priority
    untracked       output          -310      before connection tracking and the raw table of iptables
    leaving         postrouting      300      after source NAT, when the output device is final
    input, forward  the same names    -5      just before the usual packet filters
    delivered       input            310      after them
"""

from collections.abc import Sequence
from ipaddress import IPv4Address, IPv4Network
from typing import NamedTuple

from tulle.datapath.wireguard import INSIDE, PORT_OFFSET
from tulle.host.firewall import marks
from tulle.host.nftables.expressions import (
    ACCEPT,
    DROP,
    NOTRACK,
    Expression,
    field,
    match,
    meta,
    prefix,
    put,
    transport,
)
from tulle.host.nftables.nft import Rule

_BOUND = IPv4Network("232.0.0.0/5")
"""A multicast range that stands in for ``INSIDE`` while the kernel routes a VXLAN packet.

The eBPF programs cannot specify a tunnel's output device, and a wrong route would leak plaintext. But Linux
sends a multicast packet through the device that has its source address, whatever the routes say. So the
programs *bind* the packet to the WireGuard device with a destination in this range (``bpf/wireguard.h``).
``_unbind`` restores the real destination.
"""
_UDP_HEADER = 8


class _Message(NamedTuple):
    """What identifies one kind of WireGuard message."""

    kind: int  # its first byte
    length: int | None = None  # None: it varies
    zeros: tuple[int, int] | None = None  # the offset and length of a part that is zero


_DATA = 4
_MESSAGES = {
    "data": _Message(kind=_DATA, zeros=(12, 4)),  # the upper half of the packet counter
    "handshake": _Message(kind=1, length=148),
    "answer": _Message(kind=2, length=92, zeros=(76, 16)),  # the cookie, which is almost never used
    "cookie": _Message(kind=3, length=64),
}


def client_rules(device: str, bridge: str) -> list[Rule]:
    """Accept the VPN clients' packets that ``vpn`` has marked. Put these rules before ``wireguard_rules``.

    ``vpn`` marks DNS queries ``FOR_HOST``. It marks the packets that may be forwarded ``PUBLISHED``, like
    those for published ports, because that mark selects the only route to the containers on the bridge. Once
    routed, they get ``ROUTED``, the usual mark of the containers' forwarded packets.
    """
    passing = [marks.has(marks.PACKET, marks.PUBLISHED), marks.give(marks.PACKET, marks.ROUTED), ACCEPT]
    arriving = match(meta("iifname"), device)
    return [
        ("input", "names for clients", [arriving, marks.has(marks.PACKET, marks.FOR_HOST), ACCEPT]),
        ("forward", "from clients", [arriving, match(meta("oifname"), bridge), *passing]),
        ("forward", "to clients", [match(meta("iifname"), bridge), match(meta("oifname"), device), *passing]),
    ]


def wireguard_rules(device: str, mesh_port: int) -> list[Rule]:
    """All rules for this WireGuard device except ``source_port_rule``; none if ``device`` is ""."""
    return [*_no_plaintext(device, mesh_port + 1), *_shared_port(mesh_port)] if device else []


def source_port_rule(mesh_port: int) -> Rule:
    """Send WireGuard's messages from the mesh port."""
    from_device = match(field("th", "sport"), mesh_port + PORT_OFFSET), match(meta("l4proto"), "udp")
    return "untracked", "WireGuard messages", [*from_device, put(field("udp", "sport"), mesh_port)]


def _no_plaintext(device: str, tunnel_port: int) -> list[Rule]:
    inside = prefix(INSIDE)
    tunnel, other_port = (match(field("udp", "dport"), tunnel_port, op) for op in ("==", "!="))
    from_device, other_input = (match(meta("iifname"), device, op) for op in ("==", "!="))
    to_device, other_output = (match(meta("oifname"), device, op) for op in ("==", "!="))
    from_inside, to_inside = (match(field("ip", end), inside) for end in ("saddr", "daddr"))
    other_kind = match(meta("oifkind"), "wireguard", "!=")
    return [
        ("untracked", "bound tunnels", [tunnel, to_device, NOTRACK, *_unbind()]),
        ("leaving", "frames in the clear", [to_inside, tunnel, other_output, DROP]),
        ("leaving", "frames in the clear by another kind of device", [to_inside, tunnel, other_kind, DROP]),
        ("input", "what was not encrypted", [from_inside, tunnel, other_input, DROP]),
        ("input", "only tunnels by WireGuard", [from_device, match(meta("l4proto"), "udp", "!="), DROP]),
        ("input", "only frames by WireGuard", [from_device, other_port, DROP]),
        ("forward", "nothing out of WireGuard", [from_device, DROP]),
        ("forward", "nothing into WireGuard", [to_device, DROP]),
    ]


def _unbind() -> list[Expression]:
    """Change a destination in ``_BOUND`` back to ``INSIDE``, since other firewalls may drop or log multicast.

    The packet keeps its route through the WireGuard device. If another chain reroutes it, the drop rules of
    ``_no_plaintext`` keep it from leaving unencrypted.
    """
    destination = field("ip", "daddr")
    # XOR with this value turns one prefix into the other.
    flipped = IPv4Address(int(_BOUND.network_address) ^ int(INSIDE.network_address))
    return [match(destination, prefix(_BOUND)), put(destination, {"^": [destination, str(flipped)]})]


def _shared_port(mesh_port: int) -> list[Rule]:
    """Redirect WireGuard's messages from the mesh port to the device's port, and block direct access."""
    own_port = mesh_port + PORT_OFFSET
    destination = field("udp", "dport")
    rules = [("input", "WireGuard by the mesh port alone", [match(destination, own_port), DROP])]
    for name, form in message_forms().items():
        conditions = [match(destination, mesh_port), *form]
        rules += rewriting("delivered", f"WireGuard {name}", conditions, [put(destination, own_port)], ACCEPT)
    return rules


def message_forms(reserved: int = 3) -> dict[str, list[Expression]]:
    """The conditions that recognize each kind of WireGuard message, by the kind's name.

    ``reserved``: how many of the three reserved bytes after the type must be zero.

    A message of a fixed length has a second form, "... and data", because GRO may have appended shorter data
    messages to its datagram. That form checks that a data message begins where the first one ends.
    """

    def begins(offset: int, kind: int) -> Expression:
        """Match the byte ``kind`` at this offset, followed by the reserved zeros."""
        return match(datagram_bytes(offset, 1 + reserved), kind << (8 * reserved))

    forms = {}
    for name, (kind, length, zeros) in _MESSAGES.items():
        content = [begins(0, kind), *([match(datagram_bytes(*zeros), 0)] if zeros else [])]
        if length is None:
            forms[name] = content
        else:
            forms[name] = [match(field("udp", "length"), _UDP_HEADER + length), *content]
            forms[f"{name} and data"] = [*content, begins(length, _DATA)]
    return forms


def rewriting(
    chain: str,
    comment: str,
    conditions: Sequence[Expression],
    changes: Sequence[Expression],
    *then: Expression,
) -> list[Rule]:
    """Two rules that apply ``changes`` to the received datagrams that meet the ``conditions``.

    The first rule is for a UDP checksum of 0, and sets it back to 0. That value means "no checksum" (RFC
    768), but the kernel would update it like any other (``nft_payload_csum_inet`` in Linux 6.12's
    net/netfilter/nft_payload.c).

    The second rule is for all other datagrams, and must not change one again. So either ``changes`` must make
    the ``conditions`` false, or the final statements in ``then`` must end the chain.
    """
    checksum = field("udp", "checksum")
    without_checksum = [match(checksum, 0), *conditions, *changes, put(checksum, 0), *then]
    return [
        (chain, f"no checksum: {comment}" if comment else "", without_checksum),
        (chain, comment, [*conditions, *changes, *then]),
    ]


def datagram_bytes(offset: int, length: int) -> Expression:
    """The expression for ``length`` bytes of a UDP payload, from ``offset`` on."""
    return transport(8 * (_UDP_HEADER + offset), 8 * length)
