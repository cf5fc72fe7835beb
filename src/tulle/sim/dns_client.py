"""Sends DNS queries to a simulated daemon, as containers do.

The checks send so many queries that dnspython would be too slow, so this module encodes them itself.
"""

import struct
from functools import lru_cache

from tulle.names.hostname import wire_form
from tulle.names.resolver import Answers, Verdict
from tulle.sim.settings import DOMAIN

_HEADER = struct.Struct(">6H")
_RECORD = struct.Struct(">HHHIHI")
"""An A record: a compression pointer to its name, type, class, TTL, data length, address."""
_RECURSION_DESIRED, _TYPE_A, _CLASS_IN = 0x100, 1, 1


def resolve(server: Answers, hostname: str, client: bytes = b"") -> set[int]:
    """Resolve a name in the cluster's domain to IPv4 addresses. ``client`` is the packed source address."""
    query = _query(hostname)
    answer = server.answer_tcp(query, client)
    if isinstance(answer, Verdict):
        return set()
    count = _HEADER.unpack_from(answer)[3]  # of the answer records, which follow the repeated question
    records = answer[len(query) : len(query) + count * _RECORD.size]
    return {record[-1] for record in _RECORD.iter_unpack(records)}


@lru_cache(maxsize=1024)
def _query(hostname: str) -> bytes:
    question = wire_form(f"{hostname}.{DOMAIN}") + struct.pack(">HH", _TYPE_A, _CLASS_IN)
    return _HEADER.pack(1, _RECURSION_DESIRED, 1, 0, 0, 0) + question
