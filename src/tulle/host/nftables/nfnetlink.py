"""The netlink socket for nftables: it reads tables, and executes encoded changes as one atomic transaction.

Message types and attribute numbers come from linux/netfilter/nf_tables.h. A *member* or element is one
entry of a set, as encoded attributes.
"""

import errno
import os
import socket
import struct
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import NamedTuple

from tulle.host.netlink.netlink_socket import (
    ACK,
    DUMP,
    NESTED,
    KernelRefused,
    NetlinkSocket,
    attribute,
    encode,
    name_bytes,
)
from tulle.host.netlink.notifications import NETFILTER, attributes
from tulle.host.sockets.socket_buffers import set_buffer_size

# Message types.
NEWTABLE, GETTABLE, DELTABLE, NEWCHAIN, GETCHAIN, DELCHAIN = 0, 1, 2, 3, 4, 5
NEWRULE, GETRULE, DELRULE, NEWSET, NEWSETELEM, GETSETELEM, DELSETELEM = 6, 7, 8, 9, 12, 13, 14
_GETGEN, NEWOBJ, GETOBJ = 16, 18, 19
FAMILIES = {"inet": 1, "ip": 2, "netdev": 5, "bridge": 7, "ip6": 10}

# Attribute numbers, which each kind of object counts separately.
OBJECT_NAME, OBJECT_TYPE, OBJECT_DATA = 2, 3, 4
COUNTER_OBJECT = 1  # a counter's value of ``OBJECT_TYPE``
COUNTER_PACKETS = 2
NAME, TABLE = 1, 1
"""The attributes with a table's name: ``NAME`` in the table itself, ``TABLE`` in its objects."""
SET_NAME, SET_ID, ELEMENTS = 2, 10, 3
CHAIN_NAME, CHAIN_HOOK, CHAIN_POLICY, CHAIN_COUNTERS = 3, 4, 5, 8
RULE_CHAIN, RULE_HANDLE, RULE_EXPRESSIONS, RULE_POSITION, RULE_USERDATA = 2, 3, 4, 6, 7
_LIST_ELEMENT = 1
ELEMENT_KEY = 1
_DATA_VALUE = 1
_GENERATION_ID = 1

CREATE, APPEND = 0x400, 0x800  # request flags
ECHO = 0x8
"""A request flag: the kernel echoes the new object, in the form in which it would list it."""

_ELEMENTS_PER_MESSAGE = 1000
"""An element has up to 48 bytes, so this many fit into one attribute of 64 KB."""
_MIN_BUFFER_SIZE = 1 << 17
_ECHO_SIZE = 1 << 14
"""Bytes of the receive queue that one echo may take."""
_ERROR = 2  # NLMSG_ERROR. With the code 0, it is an acknowledgement
_SUBSYSTEM = 10  # NFNL_SUBSYS_NFTABLES, the upper byte of each message type
_SUBSYSTEM_BITS = _SUBSYSTEM << 8
_BEGIN, _END = 16, 17  # the messages around a transaction, which netlink calls a batch
_GENERIC = struct.Struct(">BBH")  # ``struct nfgenmsg``: family, version, resource ID
_DEFINING = {
    NEWTABLE: (1, 2, 3, 6),  # name, flags, number of chains and sets, user data
    NEWCHAIN: (1, 3, 4, 5, 7, 12),  # table, name, hook, policy, type, user data
    NEWRULE: (1, 2, 4, 7),  # table, chain, expressions, user data
}
"""The attributes that define an object. The others, such as handles and counters, are not compared."""

Attributes = Mapping[int, bytes]
Definition = tuple[bytes | None, ...]
"""The values of an object's ``_DEFINING`` attributes."""


class Message(NamedTuple):
    """A request of a transaction: to create or remove an object."""

    kind: int
    family: int
    body: bytes
    flags: int = CREATE


class NftSocket(NetlinkSocket):
    """A socket to the nftables of the calling thread's namespace. Blocking. Raises OSError."""

    def __init__(self) -> None:
        super().__init__(NETFILTER)

    def dump(self, kind: int, family: int = 0, body: bytes = b"") -> list[Message]:
        """All objects of a kind (for example ``GETCHAIN``) in a family; 0 means all families."""
        return self._get(kind, DUMP, family, body)

    def _get(self, kind: int, flags: int, family: int, body: bytes) -> list[Message]:
        """Read objects. Returns an empty list if the table, chain or set in ``body`` does not exist."""
        try:
            responses = self.request(_SUBSYSTEM_BITS | kind, flags, _GENERIC.pack(family, 0, 0) + body)
        except KernelRefused as refusal:
            if refusal.errno != errno.ENOENT:
                raise
            return []
        return [
            Message(kind=full_type & 0xFF, family=response[0], body=response[_GENERIC.size :])
            for full_type, response in responses
        ]

    def has_table(self, family: int, name: str) -> bool:
        return bool(self._get(GETTABLE, ACK, family, attribute(TABLE, name_bytes(name))))

    def generation(self) -> bytes:
        """The kernel's generation number, in big-endian bytes.

        Every transaction on any table increases it.
        """
        return b"".join(
            dict(attributes(message.body)).get(_GENERATION_ID, b"")
            for message in self._get(_GETGEN, ACK, 0, b"")
        )

    def reserve_echoes(self, count: int) -> bool:
        """Enlarge the receive buffer for ``count`` echoes. Returns False if it cannot be that large."""
        return set_buffer_size(self._socket, socket.SO_RCVBUF, _MIN_BUFFER_SIZE + count * _ECHO_SIZE)

    def change(self, messages: Sequence[Message]) -> list[Attributes]:
        """Execute all requests or none. Raises OSError with the first error.

        Returns the echoes of the rules that were added with ``ECHO``. Call ``reserve_echoes`` for them first.
        """
        if not messages:
            return []
        # The sequence numbers of the batch's opening message and of its last request. Only the last request
        # asks for an acknowledgement.
        begin = self._sequence + 1
        last = begin + len(messages)
        batch_header = _GENERIC.pack(0, 0, _SUBSYSTEM)
        requests = [encode(_BEGIN, 0, begin, batch_header)]
        for number, message in enumerate(messages, begin + 1):
            flags = message.flags | (ACK if number == last else 0)
            body = _GENERIC.pack(message.family, 0, 0) + message.body
            requests.append(encode(_SUBSYSTEM_BITS | message.kind, flags, number, body))
        requests.append(encode(_END, 0, last + 1, batch_header))
        self._sequence = last + 1
        data = b"".join(requests)
        if not set_buffer_size(self._socket, socket.SO_SNDBUF, _MIN_BUFFER_SIZE + len(data)):
            raise OSError(
                errno.EMSGSIZE,
                f"{len(data)} bytes of nftables rules are too many for an unprivileged container; raise the"
                " sysctl net.core.wmem_max on its host",
            )
        self._socket.send(data)
        return self._await_transaction(begin, last)

    def _await_transaction(self, begin: int, last: int) -> list[Attributes]:
        """Read the responses to the batch with these sequence numbers, and return its echoed rules."""
        errors: list[int] = []
        echoed: list[Attributes] = []
        while True:
            for kind, _flags, number, body in self._receive():
                if kind == (_SUBSYSTEM_BITS | NEWRULE):
                    echoed.append(dict(attributes(body[_GENERIC.size :])))
                if kind != _ERROR:
                    continue
                code = -struct.unpack_from("=i", body)[0]  # an errno, or 0 for an acknowledgement
                if begin <= number and code:  # lower numbers belong to earlier requests
                    errors.append(code)
                if number in (begin, last):  # the batch was refused, or its last request is answered
                    if errors:
                        raise OSError(errors[0], os.strerror(errors[0]))
                    return echoed

    def rules(self, family: int, table: str) -> list[dict[int, bytes]]:
        """The attributes of each rule of a table."""
        found = self.dump(GETRULE, family, attribute(TABLE, name_bytes(table)))
        return [dict(attributes(message.body)) for message in found]

    def frame(self, family: int, name: str, chains: Iterable[bytes]) -> list[Definition]:
        """The definitions of a table and of these chains in it, without any rules; empty if the table is
        missing.

        Chains are read by name, because the kernel can only dump the chains of all tables together.
        """
        table = attribute(TABLE, name_bytes(name))
        found = self._get(GETTABLE, ACK, family, table)
        for chain in sorted(chains):
            found += self._get(GETCHAIN, ACK, family, table + attribute(CHAIN_NAME, chain))
        return [definition(message.kind, dict(attributes(message.body))) for message in found]

    def members(self, family: int, table: str, name: str) -> list[bytes]:
        """The members of a set, each as the kernel describes it."""
        found = self.dump(GETSETELEM, family, named_set(table, name))
        return [member for message in found for member in members_in(message)]

    def counters(self, family: int, table: str) -> dict[str, int]:
        """The packets of each named counter of a table."""
        found = self.dump(GETOBJ, family, attribute(TABLE, name_bytes(table)))
        counters = (dict(attributes(message.body)) for message in found)
        return {
            text_of(each[OBJECT_NAME]): int.from_bytes(dict(attributes(each[OBJECT_DATA]))[COUNTER_PACKETS])
            for each in counters
            if int.from_bytes(each[OBJECT_TYPE]) == COUNTER_OBJECT
        }

    def has_member(self, family: int, table: str, name: str, key: bytes) -> bool:
        """Whether a set contains a value, without reading all of it."""
        (request,) = change_elements(GETSETELEM, family, named_set(table, name), [element(key)])
        return bool(self._get(GETSETELEM, ACK, family, request.body))


def definition(kind: int, content: Attributes) -> Definition:
    """The attributes by which a table, chain or rule is compared. ``kind``: NEWTABLE, NEWCHAIN or NEWRULE."""
    return tuple(map(content.get, _DEFINING[kind]))


def members_in(message: Message) -> list[bytes]:
    """The members of a set that a message lists."""
    return [raw_element for _, raw_element in attributes(dict(attributes(message.body)).get(ELEMENTS, b""))]


def change_elements(kind: int, family: int, the_set: bytes, members: Iterable[bytes]) -> Iterator[Message]:
    """The requests that add members to a set (``kind`` NEWSETELEM) or remove them (DELSETELEM).

    ``the_set`` has the attributes that identify the set, as from ``named_set``. One attribute has up to 64
    KB, so many members need several requests.
    """
    ordered = list(members)
    for start in range(0, len(ordered), _ELEMENTS_PER_MESSAGE):
        some = ordered[start : start + _ELEMENTS_PER_MESSAGE]
        listed = b"".join(attribute(_LIST_ELEMENT | NESTED, raw_element) for raw_element in some)
        yield Message(kind, family, the_set + attribute(ELEMENTS | NESTED, listed))


def named_set(table: str, name: str) -> bytes:
    """The attributes that name a set."""
    return attribute(TABLE, name_bytes(table)) + attribute(SET_NAME, name_bytes(name))


def element(key: bytes) -> bytes:
    """A member of a set, for this value."""
    return attribute(ELEMENT_KEY | NESTED, attribute(_DATA_VALUE, key))


def key_of(member: bytes) -> bytes:
    """The value of a member of a set."""
    key = dict(attributes(member)).get(ELEMENT_KEY, b"")
    return dict(attributes(key)).get(_DATA_VALUE, b"")


def text_of(content: bytes) -> str:
    """The name in an attribute."""
    return content.split(b"\0")[0].decode(errors="replace")


def comment_of(rule: Attributes) -> str:
    """The comment in the attributes of a rule, which nft stores as the first entry (type, length, value)."""
    userdata = rule.get(RULE_USERDATA, b"")
    if len(userdata) <= 2 or userdata[0] != 0:  # type 0 is a comment
        return ""
    length = userdata[1]
    return text_of(userdata[2 : 2 + length])
