"""The main table's rules that refuse a container's connection immediately if the host has no route for it.

A host can have only IPv4 or only IPv6, but containers have a default route for both. An application tries the
next address of a DNS name as soon as it gets an error. The kernel's own ICMP error does not help: it would
need a route to the container, it is rate-limited, and a TCP socket ignores it in the first moment
(``ip_error`` and ``tcp_v4_err`` in Linux 6.12's net/ipv4). So these rules cause a TCP reset.

A reset needs a route to the container too, and only packets from the host's address on the bridge (the
containers' default gateway) have one. So the container's packet is DNATed to that address, and refused there.
This leaves no conntrack entry that could outlast the missing route.

Rejecting in an ingress chain would need no route. But such a chain names the bridge, so a saved ruleset would
fail to load at boot, when the bridge does not exist yet.
"""

from tulle.host.firewall import marks
from tulle.host.firewall.default_gateway import Gateway
from tulle.host.netlink.own_interfaces import RESOLVER_6
from tulle.host.nftables.expressions import ACCEPT, HAS_SYN, field, match, meta, route
from tulle.host.nftables.nft import Rule

_CLOSED_PORT = 0
"""The target of the DNAT. No process can listen on this port, so TCP itself sends the reset. A reject rule
would not do: with ``br_netfilter``, the DNAT would not be undone for its reset.
"""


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
