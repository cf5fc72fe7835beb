"""The checks that several clusters share."""

from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor, wait

import pytest
from scene import HOST_PORT, NODE_PORT, PORT, Scene

from lab import Namespace, wait_until
from lab.echo import TCP, UDP, ask
from lab.kubernetes import Pod

ANY_SOURCE = ""


def reaches(client: Namespace, address: object, port: int, server: Pod, source: object) -> None:
    """Over TCP with many packets, and over UDP, also with fragments."""
    for kind, size in ((TCP, 200_000), (UDP, 1), (UDP, 4000)):
        name, seen = wait_until(lambda kind=kind, size=size: ask(client, address, port, kind, size))
        assert name == server.name
        assert source == ANY_SOURCE or seen == str(source), f"{client.name} to {address}, port {port}"


def check_connections(scene: Scene, version: int) -> None:
    a, b, c, host, outside = scene.a, scene.b, scene.c, scene.host, scene.cluster.outside
    first, second, client = (place.addresses[version == 6] for place in (a.node, c.node, outside))
    own = a.addresses[version]
    service = {name: scene.service(name, version) for name in scene.services}
    for case in (
        (a, b.addresses[version], PORT, b, own),
        (a, c.addresses[version], PORT, c, own),
        (a.node, own, PORT, a, ANY_SOURCE),
        (a.node, c.addresses[version], PORT, c, ANY_SOURCE),
        (c, second, NODE_PORT, host, ANY_SOURCE),
        (a, second, NODE_PORT, host, ANY_SOURCE),
        (a, service["b"], 80, b, own),
        (a, service["c"], 80, c, own),
        (a, service["a"], 80, a, ANY_SOURCE),
        (a, service["host"], 80, host, ANY_SOURCE),
        (a.node, service["a"], 80, a, ANY_SOURCE),
        (a.node, service["c"], 80, c, ANY_SOURCE),
        (outside, second, scene.node_port("Cluster"), c, ANY_SOURCE),
        (outside, first, scene.node_port("Cluster"), c, ANY_SOURCE),
        (a, second, scene.node_port("Cluster"), c, ANY_SOURCE),
        (outside, second, scene.node_port("Local"), c, client),
        (outside, second, HOST_PORT, c, client),
        (c, second, HOST_PORT, c, ANY_SOURCE),
    ):
        reaches(*case)


def check_without_loss(scene: Scene, change: Callable[[], None]) -> None:
    """During the change, no packet of an allowed pod is lost, and none of a denied pod arrives."""
    sent = 0
    with (
        scene.only_a_reaches_c(),
        scene.a.socket() as datagrams,
        scene.a.socket(kind=TCP) as stream,
        scene.b.socket() as denied,
    ):
        for connection in (datagrams, stream, denied):
            connection.connect((scene.service("c"), 80))
        stream.recv(200)
        with ThreadPoolExecutor() as threads:
            changing = threads.submit(change)
            while not wait([changing], 0.02).done:
                denied.send(b"x")
                datagrams.send(b"x")
                assert datagrams.recv(200), f"datagram {sent} was lost"
                sent += 1
        changing.result()
        stream.send(b"x")
        assert stream.recv(1) == b"x"
        denied.setblocking(False)
        with pytest.raises(BlockingIOError):
            denied.recv(200)
