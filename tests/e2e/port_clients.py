"""Backends of published ports, and external clients for them."""

import socket

from lab import Container, Host, Lab, wait_until

CLIENT, CLIENT_6, FLOATING = "10.99.0.50", "fd99::50", "10.99.0.60"
PATIENCE = 20


def outside_client(lab: Lab) -> Container:
    client = lab.container("client")
    lab.switch.plug(client, "eth0", "pclient")
    client.ip(f"address add {CLIENT}/24 dev eth0", f"address add {CLIENT_6}/64 dev eth0 nodad")
    return client


def backend(host: Host, name: str, short: str = "") -> Container:
    """A container with a default route through tulle, as on the networks of Docker."""
    box = host.container(short or name)
    for _ in range(2):
        host.attach(box, "--hostname", name)
        box.ip("route replace default via 169.254.53.53 dev tulle0 onlink")
    return box


def publish(hosts: list[Host], port: str, name: str) -> None:
    hosts[0].tulle("port", "add", port, name)
    rule = f"port {port if '/' in port else f'{port}/tcp'}"
    wait_until(lambda: all(rule in host.run("nft", "list", "ruleset").stdout for host in hosts))


def bound(place: Container | Host, kind: socket.SocketKind, port: int, ipv6: bool = False) -> socket.socket:
    end = place.socket(socket.AF_INET6 if ipv6 else socket.AF_INET, kind)
    end.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    end.settimeout(PATIENCE)
    end.bind(("", port))
    return end


def listening(place: Container, port: int, ipv6: bool = False) -> socket.socket:
    server = bound(place, socket.SOCK_STREAM, port, ipv6)
    server.listen()
    return server


def passes(sender: socket.socket, receiver: socket.socket, text: bytes = b"still here") -> bool:
    sender.sendall(text)
    receiver.settimeout(PATIENCE)
    return receiver.recv(100) == text
