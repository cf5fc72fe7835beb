"""Unencrypted traffic between containers of two Docker engines, against the overlay of their swarm."""

from bench.effort import effort
from bench.load import Comparison, Ends, Load, compile_load
from bench.rivals import docker_version, use_newest_docker
from bench.swarm import NETWORKS, DockerContainer, swarm_with_tulle
from bench.wire import segment_packets
from lab.lab import Lab
from lab.mode import Mode
from lab.wait import wait_until

ROUNDS, MILLISECONDS = effort(21, 2), 100
rivals = docker_version


def run() -> dict[str, Comparison]:
    """``offloaded``: the wire carries packets of up to 64 KB. ``segmented``: of up to 1,500 bytes."""
    use_newest_docker()
    with Lab(mode=Mode.UNAUTHENTICATED) as lab:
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
        segment_packets(lab)
        return {"offloaded": offloaded, "segmented": load.against_each_rival(["stream"])["rival"]}
