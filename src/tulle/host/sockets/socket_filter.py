"""A socket filter for the mesh's UDP port. With it, the kernel drops datagrams that belong to no known sleeve
path, so the daemon does not have to read them.

Every datagram begins with a *prefix* that identifies its path: an index that the receiver has chosen, or the
peer ID of a Weave Net peer. The filter ignores the source address, so a peer's address may change.

The filter is a classic BPF program, which every kernel supports. It does a binary search for the *head*, the
first four bytes of the prefix, and then compares the rest. For two prefixes with the heads A < B, it is:

    load the head
    if head >= B, jump to upper
            if head != A, drop
            load the rest; if it is A's rest, take
            drop
    upper:  the same for B
"""

import ctypes
import socket
import struct
from collections.abc import Collection, Mapping, Sequence
from contextlib import suppress

_ATTACH, _DETACH = 26, 27  # SO_ATTACH_FILTER and SO_DETACH_FILTER
_INSTRUCTION = struct.Struct("=HBBI")  # ``struct sock_filter``
_PROGRAM = struct.Struct("@HP")  # ``struct sock_fprog``: the number of instructions, and a pointer to them
# Opcodes. The operand of a load is an offset from the start of the UDP header.
LOAD_WORD, LOAD_HALF, EQUAL, _AT_LEAST, _JUMP, RETURN = 0x20, 0x28, 0x15, 0x35, 0x05, 0x06
_UDP_HEADER, _HEAD = 8, 4  # sizes in bytes
_EVERYTHING = 0xFFFFFFFF  # a filter returns how many bytes of the datagram to keep
_MAX_INSTRUCTIONS = 4096
"""Maximum length of a program in the kernel."""

Instruction = tuple[int, int, int, int]
"""The opcode, how many instructions a comparison skips if true and if false, and the operand."""
DROP: Instruction = (RETURN, 0, 0, 0)
TAKE: Instruction = (RETURN, 0, 0, _EVERYTHING)


def program(prefixes: Collection[bytes]) -> list[Instruction]:
    """A filter for datagrams that begin with one of these values, of six or eight bytes each."""
    rests: dict[int, list[bytes]] = {}
    for prefix in sorted(set(prefixes)):
        rests.setdefault(int.from_bytes(prefix[:_HEAD], "big"), []).append(prefix[_HEAD:])
    return [(LOAD_WORD, 0, 0, _UDP_HEADER), *_search(sorted(rests), rests)]


def _search(heads: Sequence[int], rests: Mapping[int, Sequence[bytes]]) -> list[Instruction]:
    """The instructions of a binary search among the sorted ``heads``, for the head that is already loaded.

    ``rests`` has, for each head, the remaining bytes of the prefixes that begin with it.
    """
    if len(heads) > 1:
        middle = len(heads) // 2
        lower, upper = _search(heads[:middle], rests), _search(heads[middle:], rests)
        # From the middle head on, take the jump over the lower half. Below it, skip that jump.
        return [(_AT_LEAST, 0, 1, heads[middle]), (_JUMP, 0, 0, len(lower)), *lower, *upper]
    if not heads:
        return [DROP]
    code: list[Instruction] = [(EQUAL, 1, 0, heads[0]), DROP]  # the right head skips the DROP
    for size, load in ((4, LOAD_WORD), (2, LOAD_HALF)):  # the rests of prefixes with eight and six bytes
        wanted = [int.from_bytes(rest, "big") for rest in rests[heads[0]] if len(rest) == size]
        if wanted:
            code.append((load, 0, 0, _UDP_HEADER + _HEAD))
        for rest in wanted:
            code += [(EQUAL, 0, 1, rest), TAKE]  # another rest skips the TAKE
    return [*code, DROP]


def accept_only(udp: socket.socket, prefixes: Collection[bytes]) -> bool:
    """Let a socket receive only datagrams that begin with one of these values.

    Returns False if the kernel refuses the filter, for example because it is too long; then everything is
    received.
    """
    code = program(prefixes)
    if len(code) <= _MAX_INSTRUCTIONS and attach(udp, code):
        return True
    # Remove the old filter and try again: the socket's memory limit may allow one filter, but not two.
    with suppress(FileNotFoundError):
        udp.setsockopt(socket.SOL_SOCKET, _DETACH, 0)
    return len(code) <= _MAX_INSTRUCTIONS and attach(udp, code)


def attach(udp: socket.socket, code: Sequence[Instruction]) -> bool:
    """Let a socket receive only what a classic BPF program accepts; False if refused."""
    instructions = ctypes.create_string_buffer(
        b"".join(_INSTRUCTION.pack(*instruction) for instruction in code)
    )
    try:
        udp.setsockopt(socket.SOL_SOCKET, _ATTACH, _PROGRAM.pack(len(code), ctypes.addressof(instructions)))
    except OSError:  # usually ENOMEM; without a filter the daemon only has more work
        return False
    return True
