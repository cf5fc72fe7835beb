"""An idle kernel path gets small probes, and its traffic brings back the full-size ones."""

import pytest

from lab import Host, Lab, Mode, wait_until
from lab.wiretap import Wiretap

TUNNEL_PORT = (6784).to_bytes(2, "big")
UDP_DESTINATION_PORT = slice(36, 38)
LARGE = 1000


def transport(host: Host) -> str:
    return ", ".join(str(link["Attrs"].get("name")) for link in host.report()["Router"]["Connections"])


@pytest.mark.mode(Mode.VXLAN)
def test_an_idle_path_costs_little_and_traffic_still_reveals_a_black_hole(lab: Lab) -> None:
    one, two = hosts = lab.cluster(2)
    client, server = one.container("client"), two.container("server")
    one.attach(client)
    address = two.attach(server).ip
    wait_until(lambda: all(transport(host) == "fastdp" for host in hosts))

    with Wiretap(one, "eth0") as wire:

        def latest_are_small() -> bool:
            sizes = [len(frame) for frame in wire.frames if frame[UDP_DESTINATION_PORT] == TUNNEL_PORT]
            return len(sizes) >= 12 and max(sizes[-12:]) < LARGE

        wait_until(latest_are_small, what="only small probes")

    lab.switch.rules(f"udp dport 6784 udp length > {LARGE} drop")
    assert client.pings(address, size=1300, wait=30)  # sooner than the check of an idle path
    assert transport(one) == "sleeve"
