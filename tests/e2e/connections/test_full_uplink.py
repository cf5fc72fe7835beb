"""An upload fills a slow line with a large buffer, so probes wait a second behind its packets."""

import json
import socket
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from lab import Host, Lab, wait_until
from lab.reach import Echo, is_allowed

SECONDS = 30
BYTES_PER_SECOND = 10e6 / 8
PORT = 7100


def put_behind_modem(host: Host) -> None:
    """The queue is not on the host, whose TCP would keep it short. It holds single packets."""
    switch = host.lab.switch
    host.run("ethtool", "-K", "eth0", "tx", "off", "tso", "off", "gso", "off", "tx-udp-segmentation", "off")
    switch.ip(
        "link add modem up type bridge",
        "link add uplink type veth peer name provider",
        "link set uplink master modem up",
        "link set provider master br0 up",
        f"link set {host.switch_port} master modem",
    )
    switch.run("tc", "-batch", "-", text="qdisc add dev uplink root tbf rate 10mbit burst 16k latency 1s")


def queued_seconds(lab: Lab) -> float:
    (queue,) = json.loads(lab.switch.run("tc", "-s", "-j", "qdisc", "show", "dev", "uplink").stdout)
    return float(queue["backlog"] / BYTES_PER_SECOND)


def upload(connection: socket.socket, until: float) -> None:
    while time.monotonic() < until:
        connection.sendall(bytes(16384))
    connection.shutdown(socket.SHUT_WR)


def count_bytes(connection: socket.socket) -> int:
    with connection:
        connection.settimeout(60)
        return sum(map(len, iter(lambda: connection.recv(65536), b"")))


@pytest.mark.long
def test_no_sleeve_path_is_given_up(lab: Lab) -> None:
    receiver, _, sender = hosts = lab.cluster(3, "--no-fastdp")
    put_behind_modem(sender)
    server, client = receiver.container("server"), sender.container("client")
    address = receiver.attach(server).ip
    sender.attach(client)
    with Echo(server, 80):
        wait_until(lambda: is_allowed(client, address, 80))
    logged = {host: len(host.log.read_text()) for host in hosts}

    longest_queue, until = 0.0, time.monotonic() + SECONDS
    with (
        server.socket(kind=socket.SOCK_STREAM) as listener,
        client.socket(kind=socket.SOCK_STREAM) as sending,
        ThreadPoolExecutor() as pool,
    ):
        listener.bind((str(address), PORT))
        listener.listen()
        sending.setsockopt(socket.IPPROTO_TCP, socket.TCP_CONGESTION, b"cubic")  # BBR fills no buffer
        sending.settimeout(60)
        sending.connect((str(address), PORT))
        received = pool.submit(count_bytes, listener.accept()[0])
        sent = pool.submit(upload, sending, until)
        while not sent.done():
            longest_queue = max(longest_queue, queued_seconds(lab))
            time.sleep(0.5)
        sent.result()
        assert received.result() > SECONDS * BYTES_PER_SECOND / 2

    lines = [line for host in hosts for line in host.log.read_text()[logged[host] :].splitlines()]
    assert longest_queue > 0.8, "the upload did not fill the buffer"
    assert not [line for line in lines if "no frames get through" in line or " -> " in line]
