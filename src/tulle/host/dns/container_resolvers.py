"""Reads containers' resolv.conf: the DNS servers, whose queries tulle redirects, and the search domains.

The file is read through the container's processes, so this works for every runtime, and for a file that was
mounted or rewritten.
"""

import os
from collections.abc import Collection, Iterable
from contextlib import suppress
from functools import lru_cache
from ipaddress import IPv4Address, IPv6Address, ip_address
from typing import NamedTuple

from tulle.errors import UserError
from tulle.host.containers import netns_lookup
from tulle.host.dns import resolv_conf
from tulle.host.dns.resolv_conf import ResolvConf
from tulle.host.system.foreign_files import read_text
from tulle.host.system.processes import PROCESSES
from tulle.names import suffixes

Servers = frozenset[IPv4Address | IPv6Address]
Domains = dict[bytes, int]
"""Search domains in wire form, each with its ``ndots``: applications first append the domain to a name with
fewer dots than that.
"""

DOCKER_RESOLVER = IPv4Address("127.0.0.11")
ALWAYS: Servers = frozenset({DOCKER_RESOLVER, IPv4Address("127.0.53.53")})
"""The servers that are treated as listed in every container: Docker's resolver, which `docker network
connect` can add at any time, and the address at which tulle answers the host's processes.
"""

PODMAN_DEFAULTS: Servers = frozenset(
    map(ip_address, ("8.8.8.8", "8.8.4.4", "2001:4860:4860::8888", "2001:4860:4860::8844"))
)
"""What Podman writes into resolv.conf if the host's file has only loopback addresses."""

_FileId = tuple[int, int]  # device and inode


class Resolvers(NamedTuple):
    """What a container's resolv.conf says.

    ``servers`` include ``ALWAYS``. ``search`` has the search domains, in wire form, that an application
    appends first. With ``corp.example``, a query for ``db.corp.example`` may mean the container ``db``.
    """

    servers: Servers = frozenset()
    search: frozenset[bytes] = frozenset()


def are_podman_defaults(servers: Servers) -> bool:
    """Whether a container lists at least two servers of its own, and all are ``PODMAN_DEFAULTS``."""
    listed = servers - ALWAYS
    return len(listed) > 1 and listed <= PODMAN_DEFAULTS


def read_servers(references: Iterable[str]) -> dict[str, Resolvers]:
    """The ``Resolvers`` of containers, by the references to their network namespaces. Blocking. Raises
    OSError.

    A container is left out if its servers cannot be known. That happens if its file is unreadable, or if it
    has no process with a file system of its own, like a namespace from `ip netns add`.
    """
    found = {}
    for reference, files in _read_files(references, with_host_root=False).items():
        readable = [file for file in files if file is not None]
        if files and len(readable) == len(files):
            servers = frozenset(_destination(server) for file in readable for server in file.servers)
            found[reference] = Resolvers(servers | ALWAYS, frozenset(_search_domains(readable)))
    return found


def read_search_domains(reference: str) -> Domains:
    """The search domains of one container, even of a bare namespace. Blocking. Raises OSError."""
    files = _read_files([reference], with_host_root=True).get(reference, [])
    return _search_domains([file for file in files if file is not None])


def _search_domains(files: Collection[ResolvConf]) -> Domains:
    """The first search domain of each file.

    Later domains do not matter, because a container's short name is already answered under the first. A file
    with ``ndots:0`` has none here, because its applications try the plain name before any search domain.
    """
    domains: Domains = {}
    if any(domain.startswith("svc.") for file in files for domain in file.search):
        return domains  # a Kubernetes pod: its short names belong to Services
    for file in files:
        for domain in suffixes.of_domains(file.search[:1] if file.ndots else ()):
            domains[domain] = max(file.ndots, domains.get(domain, 0))
    return domains


def _read_files(references: Iterable[str], with_host_root: bool) -> dict[str, list[ResolvConf | None]]:
    """For each container, the resolv.conf of each of its mount namespaces; None for an unreadable file.

    Processes that have this host's root directory, as after `ip netns exec`, are ignored unless
    ``with_host_root`` is set.
    """
    namespaces: dict[str, str] = {}  # by reference, as the link /proc/PID/ns/net shows them
    for reference in references:
        with suppress(OSError, UserError):  # it has exited
            namespaces[reference] = f"net:[{os.stat(netns_lookup.parse_reference(reference)).st_ino}]"
    processes = _processes_in(namespaces.values(), with_host_root)
    return {
        reference: [file for pid in processes[namespace].values() for file in _file_of(pid)]
        for reference, namespace in namespaces.items()
    }


def _processes_in(namespaces: Iterable[str], with_host_root: bool) -> dict[str, dict[str, str]]:
    """For each of these network namespaces, the pid of one of its processes in each mount namespace."""
    host_roots = {_file_id("/")}
    with suppress(PermissionError):  # differs only if the daemon runs in a container
        host_roots.add(_file_id("/proc/1/root"))
    processes: dict[str, dict[str, str]] = {namespace: {} for namespace in namespaces}
    for pid in filter(str.isdecimal, os.listdir(PROCESSES)):
        with suppress(OSError):  # it has exited
            by_mounts = processes.get(os.readlink(f"/proc/{pid}/ns/net"))  # much cheaper than stat
            if by_mounts is not None and (with_host_root or _file_id(f"/proc/{pid}/root") not in host_roots):
                by_mounts.setdefault(os.readlink(f"/proc/{pid}/ns/mnt"), pid)
    return processes


def _file_of(pid: str) -> list[ResolvConf | None]:
    """What a process adds to its container's list of files:

    - ``[file]``: its resolv.conf.
    - ``[None]``: the file is unreadable, so the container's servers cannot be known.
    - ``[]``: the process has no such file, like a pod's pause container, or has exited.
    """
    root = f"{PROCESSES}/{pid}/root"
    try:
        # A symbolic link in a container's own file system could point to any file of this host.
        flags = 0 if _file_id(root) == _file_id("/") else os.O_NOFOLLOW
        text = read_text(f"{root}/etc/resolv.conf", flags)
    except FileNotFoundError, ProcessLookupError:
        return []
    except OSError:
        return [None]
    return [_parse(text)] if text else []  # an empty file may be in the middle of a rewrite


_parse = lru_cache(maxsize=32)(resolv_conf.parse)
"""Cached, because most containers have the same file."""


def _destination(server: str) -> IPv4Address | IPv6Address:
    """The destination address in packets to this server."""
    address = ip_address(server.partition("%")[0])
    if isinstance(address, IPv6Address):
        address = address.ipv4_mapped or address
    if address.is_unspecified:
        return ip_address("127.0.0.1" if address.version == 4 else "::1")
    return address


def _file_id(path: str) -> _FileId:
    status = os.stat(path)
    return status.st_dev, status.st_ino
