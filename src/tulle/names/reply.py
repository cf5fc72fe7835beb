"""Builds DNS answers.

A record does not spell out its name, but has a compression pointer to the name in the question
(``_ASKED_NAME``). So it fits every query for that name, in upper or lower case, and is built only once.

Answers lack their first two bytes, the query's id, which the caller prepends. An answer is:

    flags and counts | question.section | answer or authority records | question.edns

``question.section`` repeats the question as it was asked, and ``question.flags`` are the flags copied
from the query. ``question.edns`` is the answer's EDNS record, which is empty if the query had none.
"""

import struct
from collections.abc import Sequence
from ipaddress import IPv4Address, IPv6Address
from random import Random

import dns.flags
import dns.rcode

from tulle.names.hostname import wire_form
from tulle.names.question import AAAA, COPIED_FLAGS, HEADER, PTR, SOA, A, Question

RECORD = 16
"""Bytes of a record with an IPv4 address."""

_POINTER = 0xC0  # the top two bits of a compression pointer; its other 14 bits are an offset in the message
_ASKED_NAME = bytes((_POINTER, HEADER))  # the question's name begins right after the header
_FLAGS_AND_COUNTS = struct.Struct(">HHHHH")  # flags; counts of questions, answers, authority, additional
_RECORD_HEAD = struct.Struct(">HHIH")  # type, class, TTL, and length of the data
_TIMES = struct.Struct(">IIIII")  # serial, refresh, retry, expire, and the TTL of negative answers
_IN = 1  # the record class
_AUTHORITATIVE = int(dns.flags.QR | dns.flags.AA | dns.flags.RA)
_NOT_AUTHORITATIVE = int(dns.flags.QR | dns.flags.RA)
_TRUNCATED = int(dns.flags.TC)
_RCODE_MASK = 0x0F  # the error code, in the second byte of the flags
_NXDOMAIN = int(dns.rcode.NXDOMAIN)


class Addresses:
    """The records of a name's addresses, rotated so that every address comes first equally often.

    They are shuffled, each rotation is used once, and then they are shuffled again. So a name with three
    addresses sends exactly a third of its clients to each, in an unpredictable order. All addresses must
    have the same IP version.
    """

    def __init__(self, addresses: Sequence[IPv4Address | IPv6Address], ttl: int, rng: Random) -> None:
        heads = {
            4: _ASKED_NAME + _RECORD_HEAD.pack(A, _IN, ttl, 4),
            6: _ASKED_NAME + _RECORD_HEAD.pack(AAAA, _IN, ttl, 16),
        }
        self._records = [heads[address.version] + address.packed for address in addresses]
        self.count = len(addresses)
        self.record = len(self._records[0]) if addresses else RECORD
        """Bytes of one record."""
        self._rng = rng
        self._doubled = b""  # the shuffled records twice, so that each rotation is one slice
        self._end = self.count * self.record  # the bytes of all records
        self._next = self._end  # the offset of the next rotation in ``_doubled``; at ``_end``, shuffle first

    def next_records(self, size: int) -> bytes:
        """The records in their next order, limited to ``size`` bytes."""
        start = self._next
        if start == self._end:
            self._rng.shuffle(self._records)
            self._doubled = b"".join(self._records * 2)
            start = 0
        self._next = start + self.record
        return self._doubled[start : start + size]


class AddressAnswer:
    """The answer to one query for the addresses of a name, complete except for their order."""

    __slots__ = ("_addresses", "_edns", "_head", "_size")

    def __init__(self, question: Question, addresses: Addresses, limit: int, single: bool = False) -> None:
        """``limit`` is the maximum size of the message; without room for all records the flag TC is set.
        ``single``: each answer has only the first address."""
        room = (limit - HEADER - len(question.section) - len(question.edns)) // addresses.record
        wanted = 1 if single else addresses.count
        fitting = min(room, wanted)
        flags = _AUTHORITATIVE if fitting == wanted else _AUTHORITATIVE | _TRUNCATED
        self._head = _head(question, flags, answers=fitting)
        self._addresses = addresses
        self._size = fitting * addresses.record
        self._edns = question.edns

    def next_answer(self) -> bytes:
        """The answer with the addresses in their next order."""
        return self._head + self._addresses.next_records(self._size) + self._edns


class Replies:
    """Builds the DNS answers that have no addresses (PTR, SOA, no data, NXDOMAIN), for one domain and TTL."""

    def __init__(self, domain: bytes, ttl: int) -> None:
        """``domain`` is in wire form."""
        self._domain = domain
        self._ttl = ttl
        self._soas: dict[int, bytes] = {}  # by the length of the queried name

    def pointer(self, question: Question, name: str) -> bytes:
        """The answer to a reverse lookup."""
        target = wire_form(name)
        record = _ASKED_NAME + _RECORD_HEAD.pack(PTR, _IN, self._ttl, len(target)) + target
        return _head(question, _AUTHORITATIVE, answers=1) + record + question.edns

    def authority(self, question: Question) -> bytes:
        """The SOA record of the domain, as the answer to a query for it."""
        return _head(question, _AUTHORITATIVE, answers=1) + self._soa(question) + question.edns

    def no_data(self, question: Question, inside: bool) -> bytes:
        """The name exists, but has no record of this type. ``inside``: the name as asked is in our domain.

        Answers in our domain include the SOA record, which tells resolvers how long to cache them. Answers
        for a single label or a reverse lookup have no SOA record, because these names are not in our domain.
        """
        if inside:
            return _head(question, _AUTHORITATIVE, authority=1) + self._soa(question) + question.edns
        return _head(question, _AUTHORITATIVE) + question.edns

    def nxdomain(self, question: Question, inside: bool) -> bytes:
        """Neither the name nor any name below it exists."""
        if inside:
            head = _NXDOMAIN_HEADS[question.flags, question.edns != b""]
            soa = self._soas.get(len(question.name)) or self._soa(question)
            return head + question.section + soa + question.edns
        return _head(question, _NOT_AUTHORITATIVE | _NXDOMAIN) + question.edns

    def _soa(self, question: Question) -> bytes:
        """The SOA record. It spells the domain as a pointer to the end of the question's name."""
        soa = self._soas.get(len(question.name))
        if soa is None:
            at = HEADER + len(question.name) - len(self._domain)
            domain = bytes((_POINTER | (at >> 8), at & 0xFF))
            times = _TIMES.pack(1, 3600, 600, 86400, self._ttl)
            data = domain + b"\x0ahostmaster" + domain + times  # the server, the contact, the timers
            soa = domain + _RECORD_HEAD.pack(SOA, _IN, self._ttl, len(data)) + data
            self._soas[len(question.name)] = soa
        return soa


def is_nxdomain(answer: bytes) -> bool:
    """Whether an answer says that the name does not exist."""
    return (answer[1] & _RCODE_MASK) == _NXDOMAIN


def _head(question: Question, flags: int, answers: int = 0, authority: int = 0) -> bytes:
    """The start of an answer, through its question. ``answers`` and ``authority`` are counts of records."""
    additional = question.edns != b""  # 0 or 1: EDNS is the only additional record
    header = _FLAGS_AND_COUNTS.pack(question.flags | flags, 1, answers, authority, additional)
    return header + question.section


_NXDOMAIN_HEADS = {
    (flags, edns): _FLAGS_AND_COUNTS.pack(flags | _AUTHORITATIVE | _NXDOMAIN, 1, 0, 1, edns)
    for flags in COPIED_FLAGS
    for edns in (False, True)
}
"""The flags and counts of an NXDOMAIN answer with an SOA record, by the copied flags and by whether it has
EDNS. They are built in advance, because queries for names that do not exist are never cached."""
