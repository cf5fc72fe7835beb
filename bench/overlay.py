"""Unencrypted traffic between containers of two Docker engines, against the overlay of their swarm."""

from bench.effort import effort
from bench.load import Ends, Load, Ratios, compile_load
from bench.rivals import docker_version, use_newest_docker
from bench.swarm import NETWORKS, DockerContainer, swarm_with_tulle
from lab.lab import Lab
from lab.mode import Mode
from lab.wait import wait_until

ROUNDS, MILLISECONDS = effort(21, 2), 100
_SEGMENTATION = "tso", "gso", "tx-udp-segmentation", "tx-udp_tnl-segmentation", "tx-udp_tnl-csum-segmentation"
rivals = docker_version


def run() -> dict[str, Ratios]:
    """``offloaded``: the wire carries packets of up to 64 KB. ``segmented``: of up to 1,500 bytes."""
    use_newest_docker()
    with Lab(mode=Mode.BARE) as lab:
        engines = swarm_with_tulle(lab, 2)
        compared = {}
        for system, network in NETWORKS.items():
            client, server = (
                DockerContainer(engine, f"{system}-{engine.host.short}", network) for engine in engines
            )
            compared[system] = Ends(client, server, server.address)
        wait_until(lambda: "fast-path=on" in engines[0].host.view("connections"), 60, "the fast path")
        load = Load(compile_load(lab.directory), ROUNDS, MILLISECONDS, compared)
        offloaded = load.against_each_rival()["rival"]
        _segment_packets(lab)
        return {"offloaded": offloaded, "segmented": load.against_each_rival(["stream"])["rival"]}


def _segment_packets(lab: Lab) -> None:
    """The receiver merges them again (GRO), as with a network card."""
    switched_off = [word for feature in _SEGMENTATION for word in (feature, "off")]
    for host in lab.hosts:
        host.run("ethtool", "-K", "eth0", "gro", "on", *switched_off)
        lab.switch.run("ethtool", "-K", host.switch_port, *switched_off)
