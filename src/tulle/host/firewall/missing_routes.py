"""Tells containers immediately that their host has no route to an address.

A host can have IPv4 or IPv6 alone, and containers have a default route for both. Applications then try the
next address of a name as soon as they get an error. The kernel's own error does not arrive: it would need a
route to the container, it is rate-limited, and a TCP socket ignores it in the first moment (``ip_error`` and
``tcp_v4_err`` in Linux 6.12's net/ipv4). So connections are reset.

A reset needs a route to the container too, and only packets from the host's address on the bridge (the
containers' default gateway) have one. So the packet is DNATed to that address, and refused there. It leaves
no conntrack entry that could outlast the missing route. An ingress chain would need no route, but names the
bridge, and then a saved ruleset does not load at boot.
"""

from tulle.host.firewall import marks
from tulle.host.firewall.default_gateway import Gateway
from tulle.host.netlink.own_interfaces import RESOLVER_6
from tulle.host.nftables.expressions import ACCEPT, HAS_SYN, field, match, meta, route
from tulle.host.nftables.nft import Rule

_CLOSED_PORT = 0
"""No process can listen on it, so TCP itself sends the reset. With ``br_netfilter``, the reset of a reject
rule would skip the reverse translation."""


def rules(gateway: Gateway, can_reject: bool) -> list[Rule]:
    """Rules for the main table. TCP is reset, and other protocols get an ICMP error if the kernel has the
    reject statement (``can_reject``).
    """
    from_bridge = match(meta("iifname"), gateway.bridge)
    to_host = match(field("ether", "daddr"), gateway.mac)
    unroutable = [from_bridge, to_host, match(route("oif"), 0), match(route("type"), "local", "!=")]
    is_not_tcp = match(meta("l4proto"), "tcp", "!=")
    mark, is_marked = marks.give(marks.PACKET, marks.UNROUTABLE), marks.has(marks.PACKET, marks.UNROUTABLE)
    to_closed_port = match(field("tcp", "dport"), _CLOSED_PORT)
    for_host = marks.give(marks.PACKET, marks.FOR_HOST)
    reject = {"reject": {"type": "icmpx", "expr": "no-route"}}
    tcp: list[Rule] = [("input", "TCP without a route", [from_bridge, to_closed_port, for_host, ACCEPT])]
    others: list[Rule] = [("input", "other packets without a route", [from_bridge, is_marked, reject])]
    for version, family, address in (("ipv4", "ip", gateway.address), ("ipv6", "ip6", RESOLVER_6)):
        of_version, target = match(meta("nfproto"), version), {"family": family, "addr": str(address)}
        resetting = [of_version, HAS_SYN, *unroutable, {"dnat": {**target, "port": _CLOSED_PORT}}]
        rejecting = [of_version, is_not_tcp, *unroutable, mark, {"dnat": target}]
        tcp.append(("unroutable", f"TCP over {version}", resetting))
        others.append(("unroutable", f"other protocols over {version}", rejecting))
    return [*tcp, *others] if can_reject else tcp
