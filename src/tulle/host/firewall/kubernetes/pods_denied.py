"""Records which connections Kubernetes network policies drop, in sets of the table ``inet tulle-pods``.

``pods_policy`` sends a packet through these rules just before it drops it. The rules count the packet for its
*flow*: its source, destination, protocol and destination port. The sets are bounded, and the daemon reads
them only on request, so a flood causes the daemon no work. Each pod may add new flows only at a limited rate,
so a port scan against one pod does not displace the flows of other pods.

The chain of a direction has two rules for each set of flows:

    known flow   if the flow is in the set: count the packet, renew the flow's timeout, and return
    new flow     if the pod is within its rate (kept in a set ``denied-rates-*``): add the flow, and return
"""

import struct
from collections import Counter
from collections.abc import Iterator, Mapping
from ipaddress import ip_address
from itertools import product
from typing import NamedTuple

from tulle.host.firewall.pods import POLICY_TABLE
from tulle.host.netlink.netlink_socket import attribute
from tulle.host.netlink.notifications import attributes
from tulle.host.nftables import nfnetlink, nft
from tulle.host.nftables.encoder import IPV4, IPV6, PORT, nested, number, stateful, text
from tulle.host.nftables.expressions import RETURN, Expression, any_of, field, match, meta
from tulle.host.nftables.nfnetlink import NEWSET, NEWSETELEM, Message, NftSocket
from tulle.resources.kubernetes import Direction
from tulle.resources.network_policy.ruleset import DIRECTIONS, Address

RETENTION = 600
"""Seconds for which the kernel keeps a flow after its last packet."""
MAX_FLOWS = 2048
"""The size of each set of flows. There is one for each direction and IP version, with and without ports."""
NEW_FLOWS_PER_MINUTE, NEW_FLOWS_BURST = 20, 100
"""The rate limit for recording new flows, for each pod and direction."""
PROTOCOLS = {4: "ip", 6: "ip6"}  # nft's name for the header of each IP version
SUBJECT: Mapping[Direction, str] = {"Egress": "saddr", "Ingress": "daddr"}
"""For each direction, the header field that has the address of the pod whose policies apply."""

# Netlink attributes, as ``NFTA_*`` in linux/netfilter/nf_tables.h.
_SET_FLAGS, _SET_KEY_TYPE, _SET_KEY_LEN = 3, 4, 5
_SET_DESC, _SET_TIMEOUT, _SET_EXPR = 9, 11, 17
_DESC_SIZE = 1
_ELEM_EXPIRATION, _ELEM_EXPR = 5, 7
_EXPR_NAME, _EXPR_DATA = 1, 2
_COUNTER_PACKETS = 2

WITH_COUNTERS = nested(_SET_EXPR, stateful({"counter": None}))
"""The netlink attribute that gives each member of a set a counter of its lookups."""

_INET = nfnetlink.FAMILIES["inet"]
_ADDRESS_TYPES = {4: IPV4, 6: IPV6}
_PROTOCOL_TYPE = 12  # nft's type number for ``inet_proto``
_TIMEOUT_AND_DYNAMIC = 0x10 | 0x20  # the set flags NFT_SET_TIMEOUT and NFT_SET_EVAL


class DeniedFlow(NamedTuple):
    """A flow whose packets a network policy has dropped.

    ``port``: the destination port; 0 for a protocol without ports. ``age``: the seconds since its last
    packet.
    """

    direction: Direction
    source: Address
    destination: Address
    protocol: int
    port: int
    packets: int
    age: float


def chain_for(direction: Direction) -> str:
    """The name of the chain that records dropped packets.

    With "-v4" or "-v6" appended, it is also the name of the set that counts these packets for each pod.
    ``pods_policy`` creates that set, and ``read_counts`` reads it.
    """
    return f"denied-{direction}"


def create_requests(table: str = POLICY_TABLE) -> list[Message]:
    """The requests that create the chains, and the sets of flows."""
    sets, rules = [], list[nft.Rule]()
    for direction, (version, ip_header) in product(DIRECTIONS, PROTOCOLS.items()):
        chain, address = chain_for(direction), _ADDRESS_TYPES[version]
        rates = f"denied-rates-{direction}-v{version}"
        sets.append(_dynamic_set(table, rates, [address.number], address.length))
        limit = {"limit": {"rate": NEW_FLOWS_PER_MINUTE, "per": "minute", "burst": NEW_FLOWS_BURST}}
        # This statement also acts as a condition: the rule stops there if the pod has exceeded its limit.
        is_within_rate = _update(rates, field(ip_header, SUBJECT[direction]), limit)
        for has_port in (True, False):
            flows = _flow_set(direction, version, has_port)
            fields = [field(ip_header, "saddr"), field(ip_header, "daddr"), meta("l4proto")]
            types = [address.number, address.number, _PROTOCOL_TYPE]
            if has_port:
                fields.append(field("th", "dport"))
                types.append(PORT.number)
            # In a concatenated key, the protocol and the port take four bytes each.
            key_length = 2 * address.length + 4 + (4 if has_port else 0)
            sets.append(_dynamic_set(table, flows, types, key_length))
            key = {"concat": fields}
            applies = match(meta("l4proto"), any_of(["tcp", "udp", "sctp"]), "==" if has_port else "!=")
            # A packet of a known flow is counted twice: by the lookup, and by the update that renews the
            # flow's timeout. ``read_flows`` corrects that.
            count = _update(flows, key, {"counter": None})
            rules.append((chain, "known flow", [applies, match(key, f"@{flows}"), count, RETURN]))
            rules.append((chain, "new flow", [applies, is_within_rate, count, RETURN]))
    chains = [nft.Chain(chain_for(direction)) for direction in DIRECTIONS]
    return [*sets, *nft.encode(nft.contents(table, chains, rules))]


def read_flows() -> list[DeniedFlow]:
    """The dropped flows that the kernel has recorded. Blocking. Raises OSError."""
    flows = []
    with NftSocket() as kernel:
        for direction, version, has_port in product(DIRECTIONS, PROTOCOLS, (True, False)):
            size = _ADDRESS_TYPES[version].length
            # Source, destination, protocol and port, each padded to a multiple of four bytes. A key without a
            # port is filled with zeros, which gives port 0.
            layout = struct.Struct(f"!{size}s{size}sB3xH2x")
            for key, count, expiration in _members(kernel, _flow_set(direction, version, has_port)):
                source, destination, protocol, port = layout.unpack(key.ljust(layout.size, b"\0"))
                packets = (count + 1) // 2  # all but the first are counted twice
                ends = ip_address(source), ip_address(destination)
                flows.append(DeniedFlow(direction, *ends, protocol, port, packets, RETENTION - expiration))
    return flows


def copy_flows(kernel: NftSocket) -> list[Message]:
    """Read the recorded flows, and return the requests that add them again after the table is replaced.

    The flows keep their counters and expiration. Blocking.
    """
    requests: list[Message] = []
    for direction, version, has_port in product(DIRECTIONS, PROTOCOLS, (True, False)):
        name = _flow_set(direction, version, has_port)
        members = [
            nfnetlink.element(key)
            + attribute(_ELEM_EXPIRATION, int(expiration * 1000).to_bytes(8))
            + nested(_ELEM_EXPR, _counter(count))
            for key, count, expiration in _members(kernel, name)
            if expiration >= 1  # Linux's ``nft_set_elem_init`` would replace 0 with the full timeout
        ]
        requests += nfnetlink.change_elements(
            NEWSETELEM, _INET, nfnetlink.named_set(POLICY_TABLE, name), members
        )
    return requests


def read_counts(kernel: NftSocket) -> Counter[tuple[Direction, int]]:
    """The number of dropped packets, by direction and the pod's IPv4 address. Blocking. Raises OSError."""
    counts = Counter[tuple[Direction, int]]()
    for direction, version in product(DIRECTIONS, PROTOCOLS):
        for key, count, _ in _members(kernel, f"{chain_for(direction)}-v{version}"):
            counts[direction, int.from_bytes(key[-4:])] += count  # an IPv6 address ends with the IPv4 one
    return counts


def _flow_set(direction: Direction, version: int, has_port: bool) -> str:
    return f"denied-{'ports' if has_port else 'protocols'}-{direction}-v{version}"


def _counter(packets: int) -> bytes:
    return text(_EXPR_NAME, "counter") + nested(_EXPR_DATA, attribute(_COUNTER_PACKETS, packets.to_bytes(8)))


def _update(name: str, key: Expression, statement: Expression) -> Expression:
    """nft's ``update @name { key statement }``: add the key or renew its timeout, and run the statement."""
    return {"set": {"op": "update", "set": f"@{name}", "elem": key, "stmt": [statement]}}


def _dynamic_set(table: str, name: str, types: list[int], length: int) -> Message:
    """The request that creates a set which rules fill, and whose members expire.

    ``types``: nft's type number for each part of the key. ``length``: the key's size in bytes.
    """
    key_type = 0
    for part in types:  # nft describes a concatenation by six bits for each type
        key_type = (key_type << 6) | part
    head = nfnetlink.named_set(table, name) + number(_SET_FLAGS, _TIMEOUT_AND_DYNAMIC)
    key = number(_SET_KEY_TYPE, key_type) + number(_SET_KEY_LEN, length)
    size = nested(_SET_DESC, number(_DESC_SIZE, MAX_FLOWS))
    timeout = attribute(_SET_TIMEOUT, (RETENTION * 1000).to_bytes(8))
    return Message(NEWSET, _INET, head + key + size + timeout + number(nfnetlink.SET_ID, 0))


def _members(kernel: NftSocket, name: str) -> Iterator[tuple[bytes, int, float]]:
    """The key of each member, its packet counter, and the seconds until it expires."""
    for member in kernel.members(_INET, POLICY_TABLE, name):
        fields = dict(attributes(member))
        counter = dict(attributes(fields.get(_ELEM_EXPR, b""))).get(_EXPR_DATA, b"")
        packets = int.from_bytes(dict(attributes(counter)).get(_COUNTER_PACKETS, b""))
        yield nfnetlink.key_of(member), packets, int.from_bytes(fields.get(_ELEM_EXPIRATION, b"")) / 1000
