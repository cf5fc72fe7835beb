"""Lets a container answer the clients of its published ports through the host, even if it uses a VPN.

A VPN client in a container sets its own default route, which the replies would follow. So routing rules
exempt the packets whose source port is published (``reply_routing.exempt_replies``).

But a process may also open outbound connections from such a port, as torrent clients do. An nftables rule in
the container marks the packets of those connections. Marked packets are not exempt, and stay in the VPN.
"""

from tulle.host.containers import reply_routing
from tulle.host.netlink.requests import Rtnl
from tulle.host.nftables import nft
from tulle.host.nftables.expressions import connection, field, match, meta, put
from tulle.host.nftables.nfnetlink import FAMILIES, NftSocket, comment_of
from tulle.networks.port_ranges import PortRanges

TABLE = "tulle-ports"
_OUTPUT = nft.Chain("output", "output", "route", -140)


def exempt_replies(inside: Rtnl, ports: PortRanges) -> None:
    """Add both kinds of rules for these ports, unless they exist.

    The calling thread is in the container. Raises OSError.
    """
    with NftSocket() as kernel:  # each nftables rule is recognized by its comment
        present = set(map(comment_of, kernel.rules(FAMILIES["inet"], TABLE)))
    missing = {
        comment: each for each in ports if (comment := "no reply {} {}-{}".format(*each)) not in present
    }
    if not missing:
        return
    outbound = [match(connection("direction"), "original"), match(meta("mark"), 0)]
    rules: list[nft.Rule] = []
    for comment, (protocol, first, last) in missing.items():
        source = [match(meta("l4proto"), protocol), match(field("th", "sport"), {"range": [first, last]})]
        rules.append((_OUTPUT.name, comment, [*source, *outbound, put(meta("mark"), reply_routing.OUTBOUND)]))
    inside.send([reply_routing.exempt_replies(version, each) for each in ports for version in (4, 6)])
    nft.apply_here([nft.table("add", TABLE, "inet"), *nft.contents(TABLE, [_OUTPUT], rules, family="inet")])
