"""Finds processes through /proc: those in a network namespace, and the owners of sockets."""

import os
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from pathlib import Path

PROCESSES = Path("/proc")


def processes_in(namespace: os.stat_result) -> Iterator[Path]:
    """The /proc directories of the processes in a network namespace, given the ``stat`` of its file."""
    return (path for path in PROCESSES.iterdir() if path.name.isdecimal() and _is_in(path, namespace))


def _is_in(process: Path, namespace: os.stat_result) -> bool:
    try:
        return os.path.samestat(os.stat(process / "ns/net"), namespace)
    except OSError:  # it has exited
        return False


def command_line(process: Path) -> list[str]:
    """The arguments of the process with this /proc directory. Raises OSError."""
    return os.fsdecode((process / "cmdline").read_bytes()).split("\0")


def flag_value(arguments: Sequence[str], flag: str) -> str:
    """The last value of a flag in a command line, which is the one that applies; empty without it."""
    value = ""
    for argument, following in zip(arguments, [*arguments[1:], ""], strict=False):
        if argument == flag:
            value = following
        elif argument.startswith(f"{flag}="):
            value = argument.partition("=")[2]
    return value


def socket_owners(sockets: Iterable[int]) -> dict[int, str]:
    """For each socket inode, the name of a process that has the socket open. Blocking.

    The name is "" if there is no such process, as for the kernel's own sockets.
    """
    found = dict.fromkeys(sockets, "")
    links = {f"socket:[{inode}]": inode for inode in found}
    for process in PROCESSES.glob("[0-9]*") if links else ():
        with suppress(OSError):  # it has exited
            for inode in filter(None, map(links.get, open_files(process))):
                # systemd (PID 1) also has the sockets of its services, so prefer any other process.
                if not found[inode] or process.name != "1":
                    name = (process / "comm").read_text(errors="replace").strip()
                    found[inode] = name if name.isprintable() else ""
    return found


def open_files(process: Path) -> Iterator[str]:
    """What a process's descriptors refer to: paths, and "socket:[INODE]" for sockets. Raises OSError."""
    for descriptor in os.listdir(process / "fd"):
        with suppress(FileNotFoundError):
            yield os.readlink(f"{process}/fd/{descriptor}")
