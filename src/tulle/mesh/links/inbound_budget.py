"""Limits how many bytes of gossip each host may send.

Parsing a message takes time in proportion to its size. Complete states of the largest clusters stay far below
these limits.
"""

from tulle.errors import BadMessage
from tulle.mesh.token_bucket import TokenBuckets

BURST_BYTES = 64 * 1024 * 1024
BYTES_PER_SECOND = 2 * 1024 * 1024
MAX_HOSTS = 1024


class InboundBudget:
    """Token buckets by source address, so that a new connection does not reset the limit.

    Hosts behind one NAT share a bucket, which is large enough for many of them.
    """

    def __init__(self) -> None:
        self._hosts = TokenBuckets(BURST_BYTES, BYTES_PER_SECOND, MAX_HOSTS)

    def spend(self, source: str, size: int, mono: float) -> None:
        """Count bytes from this address. Raises BadMessage above the limit."""
        bucket = self._hosts.of(source)
        if bucket.ready_at(mono, size) > mono:
            raise BadMessage(
                f"the peer sends more gossip than can be worked through ({BURST_BYTES >> 20} MiB at once,"
                f" {BYTES_PER_SECOND >> 20} MiB per second)"
            )
        bucket.spend(mono, size)
