"""Parses resolv.conf files, and writes the file for named network namespaces.

``ip netns exec NAME`` mounts ``/etc/netns/NAME/resolv.conf`` over ``/etc/resolv.conf`` (``bind_etc`` in
iproute2's lib/namespace.c). Containers that are only network namespaces get their DNS server from there.
"""

import logging
import re
import socket
from collections.abc import Iterator
from ipaddress import IPv6Address
from pathlib import Path

import msgspec

from tulle.errors import UserError
from tulle.host.state.atomic_files import replace_file
from tulle.host.system.foreign_files import read_text
from tulle.host.system.paths import path_exists

log = logging.getLogger(__name__)

NETNS_DIRECTORY = Path("/etc/netns")
_MARK = "# Written by tulle, and removed by it when this namespace is detached.\n"


THIS_MACHINE = "127.0.0.1"
# The limits and defaults in resolv.conf(5):
_MAX_SERVERS = 3
_MAX_TIMEOUT, _MAX_ATTEMPTS, _MAX_DOTS = 30, 5, 15
_DEFAULT_TIMEOUT, _DEFAULT_ATTEMPTS = 5, 2


class ResolvConf(msgspec.Struct, frozen=True):
    """The content of a resolv.conf: addresses of DNS servers, search domains, options of the C library."""

    servers: tuple[str, ...] = (THIS_MACHINE,)
    search: tuple[str, ...] = ()
    options: tuple[str, ...] = ()

    @property
    def over_tcp(self) -> bool:
        return "use-vc" in self.options

    @property
    def timeout(self) -> float:
        """Seconds for each server, from the options ``timeout`` and ``attempts``; 0 without them."""
        timeout, attempts = self._number("timeout"), self._number("attempts")
        if timeout is None and attempts is None:
            return 0
        seconds_each = min(timeout or _DEFAULT_TIMEOUT, _MAX_TIMEOUT)
        return seconds_each * min(attempts or _DEFAULT_ATTEMPTS, _MAX_ATTEMPTS)

    @property
    def ndots(self) -> int:
        """A name with fewer dots is first looked up under the search domains."""
        found = self._number("ndots")
        return 1 if found is None else min(found, _MAX_DOTS)

    def _number(self, option: str) -> int | None:
        """The last value of an option, if it is a number."""
        values = [text.partition(":")[2] for text in self.options if text.startswith(f"{option}:")]
        return int(values[-1]) if values and re.fullmatch("[0-9]{1,9}", values[-1]) else None


def parse(text: str) -> ResolvConf:
    """Parse a file as in resolv.conf(5).

    Unknown lines and all servers after the third are ignored. Without a server, the one on this machine is
    used. The file may have a byte-order mark and carriage returns.
    """
    servers: list[str] = []
    search: tuple[str, ...] = ()
    options: list[str] = []
    for line in text.removeprefix("\ufeff").splitlines():
        if line[:1].isspace():
            continue
        match re.split("[#;]", line)[0].split():
            case ["nameserver", address, *_]:
                servers += _address(address)
            case ["search", *domains]:
                search = tuple(domains)
            case ["domain", domain, *_]:
                search = (domain,)
            case ["options", *some]:
                options += some
    used = tuple(dict.fromkeys(servers[:_MAX_SERVERS]))
    return ResolvConf(used or (THIS_MACHINE,), search, tuple(options))


def _address(text: str) -> Iterator[str]:
    """The address of a server; none if it is invalid. Short forms (127.1) are valid, as in the C library."""
    try:
        yield socket.inet_ntoa(socket.inet_aton(text)) if ":" not in text else str(IPv6Address(text))
    except OSError, ValueError:
        return


def read(path: Path, flags: int = 0) -> ResolvConf:
    """Read the file at ``path``; a missing one counts as empty. Raises OSError if it cannot be read.

    ``flags`` are for ``os.open``. Pass ``O_NOFOLLOW`` for a file that a container controls.
    """
    try:
        return parse(read_text(path, flags))
    except FileNotFoundError:
        return ResolvConf()


class ResolvConfFile:
    """A file that is read again after each change, for example by DHCP or VPN clients."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._stamp: tuple[int, ...] | None = None  # identifies the file's version; None until it is read
        self._content = ResolvConf()
        self._error = ""  # of the last attempt, so that it is logged only once

    def current(self) -> ResolvConf:
        """The current content, or the last known content while the file cannot be read."""
        error = ""
        try:
            stamp = self._file_stamp()
            if stamp != self._stamp:
                self._content = read(self._path)
                self._stamp = stamp
        except OSError as problem:
            error = problem.strerror or str(problem)
        if error and error != self._error:
            servers = ", ".join(self._content.servers)
            log.warning("%s cannot be read: %s. The DNS servers remain %s", self._path, error, servers)
        self._error = error
        return self._content

    def _file_stamp(self) -> tuple[int, ...]:
        try:
            found = self._path.stat()
        except FileNotFoundError:
            return ()  # the stamp of a missing file
        return found.st_dev, found.st_ino, found.st_mtime_ns, found.st_size


def search_domains(domain: str, host: ResolvConf) -> list[str]:
    """A container's search domains. tulle's comes first, so that a short name finds a container before an
    external machine.
    """
    return list(filter(None, dict.fromkeys(name.rstrip(".") for name in (domain, *host.search))))


def for_container(server: str, domain: str, host: ResolvConf) -> str:
    """The file for a container: our server, and our domain before the search domains of the host."""
    lines = [f"nameserver {server}", " ".join(["search", *search_domains(domain, host)])]
    # "use-vc" (DNS over TCP) is meant only for the queries of this host.
    options = [option for option in host.options if option != "use-vc"]
    if options:
        lines.append(" ".join(["options", *options]))
    return _MARK + "\n".join(lines) + "\n"


def write_for_namespace(name: str, text: str, directory: Path = NETNS_DIRECTORY) -> bool:
    """Write the resolv.conf of the network namespace ``name`` atomically.

    Returns False, and changes nothing, if the namespace has a file that tulle has not written. Raises
    UserError for an invalid name, OSError if the file cannot be written.
    """
    path = _path(name, directory)
    if not _absent_or_ours(path):
        return False
    if path_exists(path) and read_text(path) == text:
        return True
    path.parent.mkdir(parents=True, exist_ok=True)
    replace_file(path, text.encode(), 0o644, sync=False)  # no fsync, because a container waits for this
    return True


def is_ours(name: str, directory: Path = NETNS_DIRECTORY) -> bool:
    """Whether a network namespace has a resolv.conf that tulle has written."""
    try:
        path = _path(name, directory)
        return path_exists(path) and _absent_or_ours(path)
    except OSError, UserError:
        return False


def remove_for_namespace(name: str, directory: Path = NETNS_DIRECTORY) -> bool:
    """Remove the resolv.conf of a network namespace; False if tulle has not written one."""
    path = _path(name, directory)
    if not path_exists(path) or not _absent_or_ours(path):
        return False
    path.unlink(missing_ok=True)
    if not any(path.parent.iterdir()):
        path.parent.rmdir()
    return True


def _path(name: str, directory: Path) -> Path:
    if "/" in name or "\0" in name or name in ("", ".", ".."):
        raise UserError(f"{name!r} cannot be the name of a network namespace")
    return directory / name / "resolv.conf"


def _absent_or_ours(path: Path) -> bool:
    try:
        text = read_text(path)
    except FileNotFoundError:
        return not path.is_symlink()
    return text.startswith(_MARK) or (not text and not path.is_symlink())  # a power failure leaves it empty
