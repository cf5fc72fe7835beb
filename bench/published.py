"""Published ports, beside Docker's ``-p``, version 0.6 and a DNAT rule. ``paths.py`` has the method.

The client is a machine of its own on the switch of the hosts. It connects to the container's own host, or to
another one. For the container's own host, both sides run a real Docker Engine with its firewall rules. A
user-defined network, as Compose creates it, has DNS names like tulle, and so it has conntrack inside the
container too. Docker's default bridge has neither.

``python -m bench.published`` prints the results without saving them.
"""

from collections.abc import Sequence
from typing import Any

from bench import paths
from bench.all_results import speed_table
from bench.docker.setup import BRIDGE, TULLE, Box
from bench.fast_path import WITHOUT_FAST_PATH
from bench.goals import GOALS
from bench.paths import PORT, Ends, Load
from bench.rivals import use_newest_docker, version_of
from e2e.test_released_version import released_host
from lab.engines import engines, joined_engines
from lab.host import Host
from lab.lab import Lab
from lab.namespace import Namespace
from lab.wait import wait_until

ROUNDS, MILLISECONDS = 60, 30
REMOTE, LOCAL = "a published port through another host", "a published port on the container's host"
EARLIER = "version 0.6"
BY_HAND = "DNAT in front of a VXLAN with a bridge"
DOCKER_NETWORKS = {
    "Docker's `-p` on a user-defined network": "shop",
    "Docker's `-p` on its default bridge": BRIDGE,
}


def rivals() -> dict[str, str]:
    return {"Docker": version_of("dockerd", "--version")}


def run() -> dict[str, Any]:
    """The ratio and its spread, by "PATH, against OTHER: MEASURE"."""
    use_newest_docker()
    figures = {}
    for place, set_up in ((REMOTE, _through_another_host), (LOCAL, _on_own_host)):
        with Lab() as lab:
            compared = set_up(lab, lab.host())
            load = Load(paths.compile_load(lab.directory), ROUNDS, MILLISECONDS)
            load.serve(compared)
            rates = load.rates(compared)
        figures |= {
            f"{place}, against {other}: {measure}": paths.compared(by_path, TULLE, other)
            for other in compared
            if other != TULLE
            for measure, by_path in rates.items()
        }
    return {"figures": figures}


def _on_own_host(lab: Lab, client: Namespace) -> dict[str, Ends]:
    (ours,) = joined_engines(lab, 1)
    servers = {TULLE: Box(ours, "server", TULLE)}
    ours.host.tulle("publish", PORT, "server")
    for name, network in DOCKER_NETWORKS.items():
        (engine,) = engines(lab, 1)
        if network != BRIDGE:
            engine.docker("network", "create", network)
        servers[name] = Box(engine, "server", network, options=["--publish", f"{PORT}:{PORT}"])
    for server in servers.values():
        lab.at_end(server.end)
    return {name: Ends(client, server, str(server.engine.host.address)) for name, server in servers.items()}


def _through_another_host(lab: Lab, client: Namespace) -> dict[str, Ends]:
    ours, earlier = lab.make_hosts(2), [released_host(lab, WITHOUT_FAST_PATH) for _ in range(2)]
    bare = lab.make_hosts(2)
    for host in (*ours, *earlier, *bare):
        paths.like_a_docker_host(host)
    compared = {
        TULLE: _published(client, ours),
        EARLIER: _published(client, earlier),
        BY_HAND: _by_hand(client, bare),
    }
    wait_until(lambda: "fast-path=on" in ours[0].view("connections"), 60, "the fast path")
    return compared


def _published(client: Namespace, hosts: Sequence[Host]) -> Ends:
    entry, own = hosts
    entry.launch()
    own.launch(entry)
    server = own.container("server")
    own.attach(server, "--hostname", "server")
    own.tulle("publish", PORT, "server")
    wait_until(lambda: " fastdp " in entry.view("connections"), 60, "a tunnel")
    return Ends(client, server, str(entry.address))


def _by_hand(client: Namespace, hosts: Sequence[Host]) -> Ends:
    """As with tulle, the client's address is kept: a server's default gateway is the translating host."""
    entry, own = hosts
    remote = paths.bridged_vxlan(entry, own, "10.99.0")
    entry.ip("address add 10.77.0.254/24 dev plain-br")
    remote.server.ip("route add default via 10.77.0.254")
    rule = f"-A DOCKER -p tcp --dport {PORT} -j DNAT --to-destination {remote.address}"
    entry.run("iptables", "-t", "nat", *rule.split())
    return Ends(client, remote.server, str(entry.address))


if __name__ == "__main__":
    print(speed_table(GOALS["published"](run())))
