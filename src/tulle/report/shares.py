"""Computes how much of the address range each peer owns."""

from typing import NamedTuple

from tulle.report.schema import Report


class Share(NamedTuple):
    """The number of addresses that a peer owns. ``peer`` is its peer ID, and ``nickname`` its host name."""

    peer: str
    nickname: str
    addresses: int
    reachable: bool


def shares(report: Report) -> list[Share]:
    """The share of each owner: first this host, then sorted by peer ID. Empty before the IPAM bootstrap."""
    by_peer: dict[str, Share] = {}
    for entry in report.ipam.entries if report.ipam else ():
        before = by_peer.get(entry.peer)
        size = entry.size + (before.addresses if before else 0)
        by_peer[entry.peer] = Share(entry.peer, entry.nickname, size, entry.is_known_peer)
    return sorted(by_peer.values(), key=lambda share: (share.peer != report.router.name, share.peer))
