"""The main table's rules that guard the DNS server, the HTTP API and the VXLAN port against clients that do
not arrive on tulle's bridge.

These clients are containers on the bridges of Docker and Podman, and machines on the LAN. For speed, each
rule in a base chain first matches one of tulle's ports, so that all other packets can skip the chain
(``early_exit``).
"""

from collections.abc import Iterator, Mapping, Sequence
from ipaddress import IPv4Address

from tulle.host.firewall.resolver_port import FOR_HOST
from tulle.host.netlink.own_interfaces import RESOLVER_6
from tulle.host.nftables.expressions import (
    DROP,
    HAS_NO_REVERSE_PATH,
    HAS_SNAT,
    IS_REPLY,
    IS_REQUEST,
    RETURN,
    TCP_UDP,
    TRANSLATED,
    Expression,
    any_of,
    field,
    jump,
    match,
    meta,
    tracked_source,
    transport,
)
from tulle.host.nftables.nft import Rule

_DNS_CLIENTS = "dns_clients"
_IS_VXLAN = match(transport(64, 32), 0x08000000)
"""Match VXLAN by its header's first word (RFC 7348). The kernel and the fast path accept no other value."""


def dns_rules(resolver: IPv4Address, ports: Sequence[int], machine_bridges: Sequence[str]) -> Iterator[Rule]:
    """Let only this host and its containers reach the DNS server.

    Without these rules, the LAN could reach it too, because Linux accepts packets for any local address on
    any interface. The rule that accepts VPN clients must precede them. ``machine_bridges`` connect a LAN or
    VMs, not containers.
    """
    query = [match(field("th", "dport"), any_of(ports)), TCP_UDP]
    for protocol, addresses in (("ip", [str(resolver), FOR_HOST]), ("ip6", [str(RESOLVER_6)])):
        to_server = match(field(protocol, "daddr"), any_of(addresses))
        yield "input", f"DNS over {protocol}", [*query, to_server, jump(_DNS_CLIENTS)]
    yield _DNS_CLIENTS, "this host", [match(meta("iifname"), "lo"), RETURN]
    yield _DNS_CLIENTS, "its containers", [*_from_bridges_except(machine_bridges), RETURN]
    yield _DNS_CLIENTS, "other machines", [DROP]


def api_rule(port: int, machine_bridges: Sequence[str]) -> Rule:
    """Close the HTTP API for all containers of this host, because it gives full control."""
    to_api = match(field("tcp", "dport"), port)
    return "input", "no API for containers", [to_api, *_from_bridges_except(machine_bridges), DROP]


def tunnel_rules(port: int, peers: Mapping[int, str], other_bridges: Sequence[str]) -> Iterator[Rule]:
    """Keep containers from posing as a host at the VXLAN ``port``, which trusts source addresses.

    A container could do that in three ways, and the rules drop each:

    - It forges the source address with a raw socket.
    - It has its packets masqueraded to this host's address. A real host, such as a VM behind this one, may be
      masqueraded too, so connected peers are exempt. From other sources, all such packets to a peer are
      dropped. To other addresses, only VXLAN packets are dropped: the address may be a peer's too, but it may
      also have another service on that port.
    - It replies from a published port, which also gives its packets this host's address.

    ``peers``: the names of the nftables sets with the peers' addresses, by IP version. ``other_bridges`` are
    not checked for forged sources: tulle's own bridge, and the bridges of a LAN or VMs.
    """
    # The chain "spoofed" is at prerouting, before conntrack; "leaving" is at postrouting, after SNAT.
    tunnel = match(field("udp", "dport"), port)
    forged = [*_from_bridges_except(other_bridges), HAS_NO_REVERSE_PATH, DROP]
    yield "spoofed", "tunnels with a forged source", [tunnel, *forged]
    # A container could also forge a request from a peer's VXLAN port to its own published port. Docker's
    # proxy would then send the container's reply to that peer, as a packet of the host itself.
    yield "spoofed", "forged requests from tunnels", [match(field("th", "sport"), port), *forged]
    forwarded = [tunnel, match(meta("iif"), 0, "!=")]  # this host's own packets have no input interface
    for protocol, name in (("ip", peers[4]), ("ip6", peers[6])):
        of_version = match(meta("nfproto"), "ipv4" if protocol == "ip" else "ipv6")
        from_other = match(tracked_source(protocol, "original"), f"@{name}", "!=")
        to_peer = match(field(protocol, "daddr"), f"@{name}")
        masqueraded = [*forwarded, IS_REQUEST, HAS_SNAT, of_version, from_other]
        yield "leaving", f"tunnels with SNAT only from {name}", [*masqueraded, to_peer, DROP]
        yield "leaving", f"VXLAN with SNAT only from {name}", [*masqueraded, _IS_VXLAN, DROP]
        yield "leaving", f"no replies to tunnels of {name}", [*forwarded, IS_REPLY, TRANSLATED, to_peer, DROP]


def _from_bridges_except(names: Sequence[str]) -> list[Expression]:
    """Match packets from any bridge but these.

    The rules list the exceptions instead of the guarded bridges, so that an engine's new bridge is guarded
    even while no daemon runs.
    """
    exceptions = [match(meta("iifname"), any_of(names), "!=")] if names else []
    return [match(meta("iifkind"), "bridge"), *exceptions]
