"""Starts tulle with wireguard-go in place of the kernel's WireGuard, for kernels that have none.

Only the netlink socket to WireGuard is replaced, by the socket of wireguard-go, and the device is one of TUN.
Frames between hosts do not pass it. ``scripts/test-kernels --wireguard`` runs the real one.
"""

import os
import socket
import subprocess
import sys
from collections.abc import Iterable, Sequence
from ipaddress import IPv4Address
from pathlib import Path

from tulle.cli import daemon_process
from tulle.cli.main import main as command
from tulle.daemon.main import main as daemon
from tulle.host.netlink import interfaces
from tulle.host.netlink.requests import Rtnl
from tulle.host.wireguard import device
from tulle.host.wireguard import vpn as client_tunnels
from tulle.host.wireguard.netlink import Device, Peer
from tulle.mesh.peer_addresses import format_address
from tulle.networks.ipv6 import with_prefix

_CREATE = 'mkdir -p /run/wireguard && mount --bind "$0" /run/wireguard && exec wireguard-go "$1"'
_restore = device.WireguardLink.restore


def _directory() -> Path:
    """For the socket, whose name is the same on all hosts."""
    return Path(os.environ["TULLE_STATE_DIR"]).parent


class UserSpaceSocket:
    """See ``WireguardSocket``."""

    def __enter__(self) -> UserSpaceSocket:
        return self

    def __exit__(self, *_: object) -> None:
        """Each request has its own connection."""

    def read(self, name: str) -> Device | None:
        try:
            lines = _ask(name, "get=1")
        except FileNotFoundError, ConnectionRefusedError:
            return None
        parts: list[dict[str, str]] = [{}]
        for key, _, value in (line.partition("=") for line in lines):
            if key == "public_key":
                parts.append({})
            parts[-1]["allowed_ipv6" if key == "allowed_ip" and ":" in value else key] = value
        own, peers = parts[0], [_peer(one) for one in parts[1:]]
        private, port = bytes.fromhex(own.get("private_key", "")), int(own.get("listen_port", 0))
        return Device(private, port, {one.key: one for one in peers})

    def configure(self, name: str, private: bytes, port: int) -> None:
        _ask(name, "set=1", f"private_key={private.hex()}", f"listen_port={port}")

    def change_peers(self, name: str, wanted: Sequence[Peer], unwanted: Iterable[bytes]) -> None:
        lines = [line for key in unwanted for line in (f"public_key={key.hex()}", "remove=true")]
        for one in wanted:
            lines += [f"public_key={one.key.hex()}", "replace_allowed_ips=true"]
            lines.append(f"allowed_ip={one.address}/32")
            lines += [f"allowed_ip={with_prefix(IPv4Address(one.address))}/128"] if one.has_ipv6 else []
            lines += [f"endpoint={format_address(one.endpoint)}"] if one.endpoint else []
        _ask(name, "set=1", *lines)


def _peer(said: dict[str, str]) -> Peer:
    key, address = bytes.fromhex(said["public_key"]), said.get("allowed_ip", "").removesuffix("/32")
    handshake, received = int(said["last_handshake_time_nsec"]), int(said["rx_bytes"])
    return Peer(key, address, None, handshake, received, "allowed_ipv6" in said)


def _ask(name: str, *lines: str) -> list[str]:
    with socket.socket(socket.AF_UNIX) as connection, connection.makefile("rw") as stream:
        connection.connect(str(_directory() / f"{name}.sock"))
        print(*lines, "", sep="\n", file=stream, flush=True)
        *answer, result = iter(lambda: stream.readline().strip(), "")
    if result != "errno=0":
        raise OSError(f"wireguard-go says {result}")
    return answer


def _with_device(self: device.WireguardLink, rtnl: Rtnl) -> None:
    if interfaces.index_of(self.name) is None:
        command = ["unshare", "--mount", "sh", "-c", _CREATE, str(_directory()), self.name]
        subprocess.run(command, check=True, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
    _restore(self, rtnl)


def patch_tulle() -> None:
    device.WireguardLink.restore = _with_device  # type: ignore[method-assign]
    for module in (device, client_tunnels):
        vars(module)["WireguardSocket"] = UserSpaceSocket
    device._KIND = "tun"


if __name__ == "__main__":
    if sys.argv[1] == "daemon":  # which replaces its process by the daemon
        daemon_process.arguments = lambda socket: [sys.executable, "-P", __file__, socket]
        command()
    patch_tulle()
    sys.exit(daemon())
