"""What users see on a furnished host. Each fact has the same title on the tulle host and on its twin."""

import asyncio
import socket
from collections.abc import Iterator
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import NamedTuple

from lab.lookups import EXTERNAL_NAME, NAME_SERVER
from lab.namespace import Namespace
from stress.operations import probes
from stress.operations.furnished import active
from stress.operations.furnished.furniture import (
    OFFICE_SERVERS,
    OUTSIDE_6,
    PORT,
    SITE_SERVER,
    Furniture,
    Resident,
)
from stress.operations.workloads import SHARED_NETWORK

NOTHING = "nothing"
_VXLAN_PORT = 6784
_COMMON_INTERFACES = "all", "default", "lo", "eth0", "br0", "virbr0", "docker0", "services0"
_VARYING_SYSCTLS = "nf_conntrack_count", "tcp_fastopen_key", "stable_secret"


class Target(NamedTuple):
    address: str
    port: int = PORT
    protocol: int = probes.TCP


class Survey:
    """``residents``: the containers that take part. ``has_daemon``: tulle's DNS server is running."""

    def __init__(self, furniture: Furniture, residents: dict[str, Resident], has_daemon: bool) -> None:
        self._furniture, self._residents = furniture, residents
        self._resolving = [
            name for name, one in residents.items() if has_daemon or not active.is_on_tulle(one)
        ]
        self._clients: dict[str, Namespace] = {
            "host": furniture.host,
            "outside": furniture.outside,
            **{name: guest for name, (guest, _) in furniture.machines.items()},
            **{_title(name, resident): resident.namespace for name, resident in residents.items()},
        }

    async def facts(self) -> dict[str, str]:
        with ExitStack() as sockets:
            for name, namespace in (*self._clients.items(), ("office", self._furniture.office)):
                self._serve(sockets, name, namespace, PORT)
            self._serve(sockets, "outside", self._furniture.outside, active.FORBIDDEN_PORT)
            self._serve(sockets, "outside", self._furniture.outside, _VXLAN_PORT, probes.UDP)
            requests = {
                f"{client} to {title}": _request(namespace, target)
                for client, namespace in self._clients.items()
                for title, target in self._targets()
                if self._applies(client, title, target)
            }
            requests |= {f"{name} resolves": _resolve(self._residents[name]) for name in self._resolving}
            replies = dict(zip(requests, await asyncio.gather(*requests.values()), strict=True))
        if {
            "swarm",
            "default-binding",
        } <= self._furniture.pieces and not self._furniture.gwbridge_lacks_binding:
            replies["overlays"] = "have the default binding"
        return replies | self._files() | self._furniture.host.inside(_sysctls)

    def _applies(self, client: str, title: str, target: Target) -> bool:
        """Clients have IPv6 on the shared network only in some clusters."""
        if title.startswith(f"{client} "):
            return False
        if target.address == "127.0.0.1":
            return client == "host"
        return ":" not in target.address or not client.endswith(f"@{SHARED_NETWORK}")

    def _targets(self) -> Iterator[tuple[str, Target]]:
        furniture = self._furniture
        uplinks = {"4": str(furniture.host.address), "6": f"fd99::{furniture.host.number}"}
        for version, address in (("4", NAME_SERVER), ("6", OUTSIDE_6)):
            yield f"outside at uplink/{version}", Target(address)
            yield f"outside at forbidden/{version}", Target(address, active.FORBIDDEN_PORT)
            yield f"host at uplink/{version}", Target(uplinks[version])
        if "vxlan-server" in furniture.pieces:
            yield "outside at vxlan/4", Target(NAME_SERVER, _VXLAN_PORT, probes.UDP)
        if "wide-route" in furniture.pieces:
            yield from ((f"office at {server}", Target(server)) for server in OFFICE_SERVERS)
        if "container-route" in furniture.pieces:
            yield f"site at {SITE_SERVER}", Target(SITE_SERVER)
        for name, (_, address) in furniture.machines.items():
            yield f"{name} at {address}", Target(address)
        for name, resident in self._residents.items():
            title = _title(name, resident)
            yield from ((f"{title} at {key}", Target(address)) for key, address in resident.addresses.items())
            if name in active.NAMES:
                yield f"{title} at added/4", Target(active.added_address(name))
            for key, address in (*uplinks.items(), ("loopback", "127.0.0.1")) if resident.host_port else ():
                yield f"{title} at ports/{key}", Target(address, resident.host_port)

    def _serve(
        self, sockets: ExitStack, name: str, namespace: Namespace, port: int, protocol: int = probes.TCP
    ) -> None:
        """Reply with the name of the server, and the address of a client on the LAN."""
        server = sockets.enter_context(probes.open_socket(str(namespace.path), "::", protocol))
        server.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        server.bind(("::", port))

        def reply_to(address: str) -> bytes:
            address = address.removeprefix("::ffff:")
            is_on_lan = address.startswith(("10.99.0.", "fd99::"))
            if is_on_lan or name in ("outside", "office"):
                return f"{name}, from {address if is_on_lan else 'a private address'}".encode()
            return name.encode()

        def reply() -> None:
            with suppress(BlockingIOError, ConnectionError):  # the client has given up
                if protocol == probes.UDP:
                    client = server.recvfrom(100)[1]
                    server.sendto(reply_to(client[0]), client)
                else:
                    accepted, client = server.accept()
                    sockets.enter_context(accepted).send(reply_to(client[0]))

        if protocol == probes.TCP:
            server.listen(512)
        asyncio.get_running_loop().add_reader(server, reply)
        sockets.callback(asyncio.get_running_loop().remove_reader, server)

    def _files(self) -> dict[str, str]:
        host = self._furniture.host
        files = [*self._furniture.files.iterdir(), *host.private("/etc/docker").glob("daemon.json")]
        found = {f"file {file.name}": file.read_text() for file in files}
        return found | {"file of the host's resolver": host.resolv_conf.read_text()}


def _title(name: str, resident: Resident) -> str:
    return f"{name}@{'+'.join(sorted(resident.networks))}"


async def _request(client: Namespace, target: Target) -> str:
    return await probes.responder(str(client.path), *target) or NOTHING


async def _resolve(resident: Resident) -> str:
    answer = await probes.resolve(str(resident.namespace.path), "127.0.0.11", EXTERNAL_NAME)
    return ", ".join(sorted(answer or ())) or NOTHING


def _sysctls() -> dict[str, str]:
    """Of the calling thread's network namespace."""
    root, found = Path("/proc/sys/net"), {}
    for file in (
        *root.glob("*/*"),
        *(file for name in _COMMON_INTERFACES for file in root.glob(f"*/*/{name}/*")),
    ):
        if file.is_file() and file.stat().st_mode & 0o400 and file.name not in _VARYING_SYSCTLS:
            found[f"sysctl {file.relative_to(root)}"] = file.read_text().strip()
    return found


def replies_after_flush(furniture: Furniture) -> dict[str, str]:
    """Flush conntrack while local clients of ``ports`` wait, and report which of them get their reply."""
    found, connections = {}, {}
    with ExitStack() as sockets:
        for name, resident in furniture.residents().items():
            listener = sockets.enter_context(resident.namespace.socket(kind=probes.TCP))
            client = sockets.enter_context(furniture.host.socket(kind=probes.TCP))
            listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            listener.bind(("", PORT))
            listener.listen()
            listener.settimeout(probes.TIMEOUT)
            if resident.host_port and client.connect_ex(("127.0.0.1", resident.host_port)) == 0:
                with suppress(TimeoutError):  # its firewall is closed
                    connections[_title(name, resident)] = client, sockets.enter_context(listener.accept()[0])
        furniture.flush_conntrack()
        for name, (client, server) in connections.items():
            server.send(b"a reply")
            try:
                found[f"host from {name} after a flush"] = client.recv(100).decode() or NOTHING
            except OSError:
                found[f"host from {name} after a flush"] = NOTHING
    return found
