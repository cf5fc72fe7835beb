"""Docker's ``-p`` on a tulle network: against ``tulle port add``, the previous release, and a bridge.

``python -m bench.docker_ports`` prints the ratios. Above 1, ``-p`` on this version is faster.
"""

from bench.load import PORT, Comparison, Ends, Load, compile_load
from bench.previous import previous_engine
from bench.published import MILLISECONDS, ROUNDS
from bench.rivals import use_newest_docker
from bench.swarm import DockerContainer
from lab.engines import engines, joined_engines
from lab.lab import Lab
from lab.mode import Mode


def run() -> dict[str, Comparison]:
    """By rival."""
    use_newest_docker()
    with Lab(mode=Mode.BARE) as lab:
        client, option = lab.host(), ["--publish", f"{PORT}:{PORT}"]
        (ours,), (publishing,), (plain,) = joined_engines(lab, 1), joined_engines(lab, 1), engines(lab, 1)
        plain.docker("network", "create", "shop")
        servers = {
            "tulle": DockerContainer(ours, "server", "tulle", options=option),
            "tulle.publish": DockerContainer(publishing, "server", "tulle"),
            "previous": DockerContainer(previous_engine(lab), "server", "tulle", options=option),
            "bridge": DockerContainer(plain, "server", "shop", options=option),
        }
        publishing.host.tulle("port", "add", PORT, "server")
        paths = {
            name: Ends(client, server, str(server.engine.host.address)) for name, server in servers.items()
        }
        return Load(compile_load(lab.directory), ROUNDS, MILLISECONDS, paths).against_each_rival()


if __name__ == "__main__":
    for rival, comparison in run().items():
        ratios = (f"{measure} {found['ratio']:.2f}" for measure, found in comparison.items())
        print(f"against {rival}:", ", ".join(ratios))
