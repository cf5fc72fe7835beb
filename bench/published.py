"""Published ports: on the container's host against Docker's ``-p``, and through another host against DNAT.

The external client is a machine of its own. A user-defined network, as Compose creates it, has DNS names like
tulle, and therefore conntrack inside the container too. Docker's default bridge has neither.
"""

from collections.abc import Sequence

from bench import paths
from bench.effort import effort
from bench.load import PORT, Comparison, Ends, Load, compile_load
from bench.previous import previous_engines
from bench.rivals import docker_version, use_newest_docker
from bench.swarm import DockerContainer
from lab.engines import engines, joined_engines
from lab.host import Host
from lab.lab import Lab
from lab.mode import Mode
from lab.namespace import Namespace
from lab.wait import wait_until

ROUNDS, MILLISECONDS = effort(60, 2), 30
DOCKER_NETWORKS = {"user_defined": "shop", "default_bridge": "bridge"}
rivals = docker_version


def run() -> dict[str, Comparison]:
    """tulle's ratios, by rival."""
    use_newest_docker()
    ratios = {}
    for set_up in (_on_own_host, _through_another_host):
        with Lab(mode=Mode.UNAUTHENTICATED) as lab:
            load = Load(compile_load(lab.directory), ROUNDS, MILLISECONDS, set_up(lab, lab.host()))
            ratios |= load.against_each_rival()
    return ratios


def _on_own_host(lab: Lab, client: Namespace) -> dict[str, Ends]:
    (ours,), (previous,) = joined_engines(lab, 1), previous_engines(lab, 1)
    servers = {}
    for name, engine in (("tulle", ours), ("previous", previous)):
        servers[name] = DockerContainer(engine, "server", "tulle")
        engine.host.tulle("port", "add", PORT, "server")
    for name, network in DOCKER_NETWORKS.items():
        (engine,) = engines(lab, 1)
        if network != "bridge":
            engine.docker("network", "create", network)
        servers[name] = DockerContainer(engine, "server", network, options=["--publish", f"{PORT}:{PORT}"])
    paths.pause_firewall_check([ours.host])
    return {name: Ends(client, server, str(server.engine.host.address)) for name, server in servers.items()}


def _through_another_host(lab: Lab, client: Namespace) -> dict[str, Ends]:
    ours, bare = lab.make_hosts(2), lab.make_hosts(2)
    for host in (*ours, *bare):
        paths.like_a_docker_host(host)
    compared = {"tulle": _published(client, ours), "dnat": _by_hand(client, bare)}
    wait_until(lambda: "fast-path=on" in ours[0].view("connections"), 60, "the fast path")
    paths.pause_firewall_check(ours)
    return compared


def _published(client: Namespace, hosts: Sequence[Host]) -> Ends:
    entry, own = hosts
    entry.launch()
    own.launch(entry)
    server = own.container("server")
    own.attach(server, "--hostname", "server")
    own.tulle("port", "add", PORT, "server")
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
