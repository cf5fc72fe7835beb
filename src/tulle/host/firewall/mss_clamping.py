"""Lowers the TCP maximum segment size (MSS) that containers announce to external machines.

A container that routes an inner network, as Docker-in-Docker and VPN servers do, forwards handshakes whose
MSS fits the inner network's MTU, usually 1500. The external machine then sends segments that exceed tulle's
MTU, and the connection stalls if that machine ignores ICMP errors.

The rules set the MSS without comparing it first, because the kernel never raises an MSS
(``nft_exthdr_tcp_set_eval`` in Linux 6.12's net/netfilter/nft_exthdr.c).
"""

from functools import cache

from tulle.host.nftables import nft
from tulle.host.nftables.expressions import HAS_SYN, MSS, jump, match, meta, put

_CHAIN = "mss_clamping"
_HEADERS = {"ipv4": 40, "ipv6": 60}
"""The bytes of the IP and TCP headers."""


def rules(bridge: str, mtu: int) -> list[nft.Rule]:
    """The rules for containers' SYN and SYN-ACK packets. They must be the first in the chain "forward"."""
    outwards = match(meta("iifname"), bridge), match(meta("oifname"), bridge, "!=")
    clamps: list[nft.Rule] = [
        (_CHAIN, version, [match(meta("nfproto"), version), put(MSS, mtu - headers)])
        for version, headers in _HEADERS.items()
    ]
    return [("forward", "handshakes of containers", [HAS_SYN, *outwards, jump(_CHAIN)]), *clamps]


@cache
def is_supported() -> bool:
    """Whether nftables may change the MSS, which recent kernels forbid in a user namespace.

    Blocking. Raises OSError.
    """
    return nft.supports(put(MSS, 1))
