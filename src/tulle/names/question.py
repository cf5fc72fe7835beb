"""Parses the question of a DNS query, and builds error replies.

Nearly every query has the same form: a plain header, one question, perhaps an EDNS record. ``parse_usual``
parses this form by hand, because a complete DNS parser takes ten times as long as the rest of an answer.
``parse_any`` parses all other queries with dnspython, which tells unusual queries from invalid queries.

The header's bytes (RFC 1035, 4.1.1) are: 0-1 the id, 2-3 the flags, which end with the 4 bits of the error
code, 4-5 the number of questions, and 6-11 the numbers of answer, authority and additional records.
"""

import struct
from typing import NamedTuple

import dns.exception
import dns.flags
import dns.message
import dns.opcode
import dns.rcode
import dns.rdataclass

A, SOA, PTR, MX, AAAA, ANY = 1, 6, 12, 15, 28, 255

HEADER = 12
PLAIN_UDP = 512
"""Size of an answer that every client accepts."""

MAX_UDP_SIZE = 4096
"""Limit for our answers over UDP, even if a client offers more. Our EDNS record announces this size."""

_RD, _CD, _AD = int(dns.flags.RD), int(dns.flags.CD), int(dns.flags.AD)
_COPIED = _RD | _CD
_ERROR = int(dns.flags.QR | dns.flags.RA)
COPIED_FLAGS = (0, _RD, _CD, _COPIED)
"""Combinations of the flags that an answer copies from the query."""

_MAX_NAME_LENGTH = 255
_MAX_LABEL_LENGTH = 63
_EDNS_SIZE = 11
_EDNS_START = b"\0\0\x29"  # the root name, and the type OPT
_CLASS_IN = b"\0\x01"
_NAME_END_SIZE = 5  # after a question's labels: the name's final zero, the type (2 bytes), the class (2)

# Masks for the header: in byte 2, in both flag bytes together, and in byte 3.
_IS_RESPONSE, _IS_TRUNCATED = 0x80, 0x02
_OPCODE_MASK, _OPCODE_SHIFT = 0x7800, 11
_RCODE_MASK = 0x0F

_DNSSEC_OK = 0x8000  # in the 16 flag bits of an EDNS record
_DNSSEC_OK_BYTE = _DNSSEC_OK >> 8  # in the first byte of those flags


class Question(NamedTuple):
    """One question of class IN."""

    name: bytes  # in wire form and lower case
    section: bytes  # the question as it was asked
    rtype: int
    flags: int  # the flags that the answer copies
    size: int  # the largest answer that the client accepts over UDP
    edns: bytes  # the EDNS record of the answer; empty if the query had none


class Refused(Exception):
    """A query that is answered with ``reply``, an error, or not at all if that is None."""

    def __init__(self, reply: bytes | None) -> None:
        super().__init__()
        self.reply = reply


_PLAIN_HEADERS = {
    struct.pack(">HHHHH", copied | other, 1, 0, 0, edns): (copied, edns)
    for copied in COPIED_FLAGS
    for other in (0, _AD)
    for edns in (False, True)
}
"""Maps each usual header, without its id, to the flags to copy and whether an EDNS record follows."""


def parse(query: bytes) -> Question:
    """The question of a query. Raises Refused."""
    return parse_usual(query) or parse_any(query)


def parse_usual(query: bytes) -> Question | None:
    """The question of a query in the usual form; None for any other."""
    header = _PLAIN_HEADERS.get(query[2:HEADER])
    if header is None:
        return None
    at = HEADER
    try:
        while (length := query[at]) != 0:
            if length > _MAX_LABEL_LENGTH:
                return None
            at += length + 1
    except IndexError:
        return None
    end = at + _NAME_END_SIZE  # ``at`` is the offset of the name's final zero
    if query[at + 3 : end] != _CLASS_IN or at >= HEADER + _MAX_NAME_LENGTH:
        return None
    copied_flags, has_edns = header
    size, edns = PLAIN_UDP, b""
    if has_edns:
        offer = _read_edns(query, end)
        if offer is None:
            return None
        size, edns = offer
    elif len(query) != end:
        return None
    rtype = (query[at + 1] << 8) | query[at + 2]
    return Question(query[HEADER : at + 1].lower(), query[HEADER:end], rtype, copied_flags, size, edns)


def _read_edns(query: bytes, at: int) -> tuple[int, bytes] | None:
    """The client's size limit, and the EDNS record for our answer. None unless the query ends with one EDNS
    record of version 0, which begins at offset ``at``.

    Options are ignored: none of them changes our answers.
    """
    # Offsets: 3 the UDP size, 5 the extended code and the version, 7 the flags, 9 the options' length.
    record = query[at : at + _EDNS_SIZE]
    if len(record) != _EDNS_SIZE or not record.startswith(_EDNS_START) or record[5:7] != b"\0\0":
        return None
    if len(query) != at + _EDNS_SIZE + ((record[9] << 8) | record[10]):
        return None
    return _udp_size((record[3] << 8) | record[4]), _edns_record(record[7] & _DNSSEC_OK_BYTE)


def _udp_size(offered: int) -> int:
    return min(max(offered, PLAIN_UDP), MAX_UDP_SIZE)


def _edns_record(dnssec_ok: int) -> bytes:
    """The EDNS record for our answer. It must repeat the query's flag DNSSEC OK."""
    flags = _DNSSEC_OK_BYTE if dnssec_ok else 0  # the layout is as in ``_read_edns``
    return b"%b%b\0\0%c\0\0\0" % (_EDNS_START, MAX_UDP_SIZE.to_bytes(2, "big"), flags)


def parse_any(query: bytes) -> Question:
    """The question of a query in any form. Raises Refused."""
    if len(query) < HEADER or query[2] & _IS_RESPONSE:
        raise Refused(None)
    opcode = ((query[2] << 8) & _OPCODE_MASK) >> _OPCODE_SHIFT
    if opcode != dns.opcode.QUERY:
        raise Refused(bare_error(query, dns.rcode.NOTIMP))
    try:
        message = dns.message.from_wire(query, keyring=False, ignore_trailing=True)
    except dns.exception.DNSException as error:
        raise Refused(bare_error(query, dns.rcode.FORMERR)) from error
    if len(message.question) != 1:
        raise Refused(bare_error(query, dns.rcode.FORMERR))
    if message.edns > 0:
        raise Refused(_error(message, dns.rcode.BADVERS))
    asked = message.question[0]
    name = asked.name.to_wire() or b"\0"
    if asked.rdclass != dns.rdataclass.IN:
        raise Refused(_error(message, dns.rcode.NOTIMP))
    return Question(
        name=name.lower(),
        section=name + asked.rdtype.to_bytes(2, "big") + _CLASS_IN,
        rtype=asked.rdtype,
        flags=message.flags & _COPIED,
        size=_udp_size(message.payload),
        edns=_edns_record(message.ednsflags & _DNSSEC_OK) if message.edns == 0 else b"",
    )


def bare_error(query: bytes, rcode: int) -> bytes:
    """An error answer without records. ``query`` must have at least a header.

    The answer repeats the question if that can be parsed, because clients ignore an answer without it. It has
    an EDNS record if the query has one (RFC 6891).
    """
    return _bare_error(query, rcode, _edns_for(query))


def _bare_error(query: bytes, rcode: int, edns: bytes) -> bytes:
    copied_flags = (query[2] << 8) & (_OPCODE_MASK | _RD)
    flags = _ERROR | copied_flags | rcode
    section = _section(query)
    return query[:2] + struct.pack(">HHHHH", flags, section != b"", 0, 0, edns != b"") + section + edns


def _edns_for(message: bytes) -> bytes:
    """Our EDNS record if a message has one; empty if it has none or cannot be parsed."""
    if message[10:HEADER] == b"\0\0":  # no additional records
        return b""
    if (usual := parse_usual(message)) is not None:
        return usual.edns
    try:
        parsed = dns.message.from_wire(message, keyring=False, ignore_trailing=True)
    except dns.exception.DNSException:
        return b""
    return _edns_record(parsed.ednsflags & _DNSSEC_OK) if parsed.edns >= 0 else b""


def answer_to(query: bytes, reply: bytes) -> bytes:
    """Make another server's ``reply`` fit the client's ``query``, by giving it the query's id.

    If the reply is an error without a question, the query's question is added. A missing EDNS record is not
    added, because its absence tells the client to ask again without EDNS.
    """
    if reply[4:6] == b"\0\0" and reply[3] & _RCODE_MASK:  # no question, and an error code
        return _bare_error(query, reply[3] & _RCODE_MASK, _edns_for(reply))
    return query[:2] + reply[2:]


def _section(query: bytes) -> bytes:
    """The only question of a query, as it was asked; empty if it cannot be parsed."""
    if query[4:6] != b"\0\1":
        return b""
    at = HEADER
    while at < len(query) and 0 < query[at] <= _MAX_LABEL_LENGTH:
        at += query[at] + 1
    complete = at + _NAME_END_SIZE <= len(query) and query[at] == 0 and at < HEADER + _MAX_NAME_LENGTH
    return query[HEADER : at + _NAME_END_SIZE] if complete else b""


def is_single_label(query: bytes) -> bool:
    """Whether a query asks for a name without dots."""
    section = _section(query)
    return section != b"" and len(section) == 1 + section[0] + _NAME_END_SIZE  # a length byte, one label


def question_name(query: bytes) -> bytes:
    """The name that a query asks for, in wire form and lower case; empty if it cannot be parsed."""
    return _section(query)[:-4].lower()  # without the type and the class


def question_type(query: bytes) -> int:
    """The record type that a query asks for; 0 if it cannot be parsed."""
    return int.from_bytes(_section(query)[-4:-2], "big")


def truncate(reply: bytes, size: int) -> bytes:
    """The reply, if it fits into ``size`` bytes. Otherwise only its question and EDNS record, with the flag
    TC, which tells the client to ask over TCP.
    """
    if len(reply) <= size:
        return reply
    edns = _edns_for(reply)
    counts = struct.pack(">HHHH", 1, 0, 0, edns != b"")  # one question, and only EDNS as a record
    return reply[:2] + bytes([reply[2] | _IS_TRUNCATED, reply[3]]) + counts + _section(reply) + edns


def _error(message: dns.message.Message, rcode: dns.rcode.Rcode) -> bytes:
    response = dns.message.make_response(message, recursion_available=True, our_payload=MAX_UDP_SIZE)
    response.set_rcode(rcode)
    return response.to_wire()
