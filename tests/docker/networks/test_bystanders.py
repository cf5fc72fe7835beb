"""A host's other projects work as before when their subnet is also the subnet of a tulle network."""

from collections.abc import Callable

import pytest

from lab import Lab, wait_until
from lab.engines import Engine, engines
from lab.namespace import Namespace

SUBNET, OTHER_SUBNET = "172.18.0.0/16", "172.29.0.0/16"
OUTSIDE_PORT, HOST_PORT = 9000, 9001


def serve(engine: Engine, name: str, network: str, *options: str) -> None:
    """A web server on port 80 that responds with its name."""
    command = "sh", "-c", f"echo {name} >/tmp/index.html; exec httpd -f -p 80 -h /tmp"
    engine.run(name, *command, options=["--network", network, *options])


def get(client: Namespace, address: object) -> str:
    return client.run("curl", "-s", "--noproxy", "*", "-m", "3", f"http://{address}/", check=False).stdout


def paths(engine: Engine, visitor: Namespace) -> dict[str, tuple[Callable[[], str], str]]:
    """The connections of the project "wiki", each with its expected response."""
    host = engine.host

    def from_container(name: str, address: object) -> Callable[[], str]:
        return lambda: engine.inside(name, "timeout", "3", "wget", "-qO-", f"http://{address}/", check=False)

    own = engine.inspect("wiki")["NetworkSettings"]["Networks"]["wiki"]["IPAddress"]
    return {
        "its port, from outside": (lambda: get(visitor, f"{host.address}:8001"), "wiki"),
        "its port, from the host": (lambda: get(host, f"{host.address}:8001"), "wiki"),
        "its port, from the loopback": (lambda: get(host, "127.0.0.1:8001"), "wiki"),
        "its port, from its own bridge": (from_container("db", f"{host.address}:8001"), "wiki"),
        "its port, from another bridge": (from_container("blog", f"{host.address}:8001"), "wiki"),
        "its address, from the host": (lambda: get(host, own), "wiki"),
        "a service's name": (from_container("wiki", "db"), "db"),
        "egress": (from_container("wiki", f"{visitor.address}:{OUTSIDE_PORT}"), "machine"),
        "the host": (from_container("wiki", f"{host.address}:{HOST_PORT}"), "machine"),
        "the administrator's DNAT": (from_container("wiki", "192.0.2.7"), "machine"),
        "the administrator's redirect": (from_container("wiki", "192.0.2.8"), "machine"),
    }


@pytest.mark.parametrize("is_bridge_first", [True, False], ids=["the host joins", "the bridge comes later"])
def test_a_bridge_keeps_working_on_the_subnet_of_a_network(lab: Lab, is_bridge_first: bool) -> None:
    (added,) = engines(lab, 1)
    first, visitor, host = lab.host(), lab.host("visitor"), added.host
    (lab.directory / "index.html").write_text("machine")
    for machine, port in ((visitor, OUTSIDE_PORT), (host, HOST_PORT)):
        machine.start("busybox", "httpd", "-f", "-p", str(port), "-h", lab.directory)
    host.nft(f"""table ip admin {{ chain arriving {{
        type nat hook prerouting priority -100
        ip daddr 192.0.2.7 tcp dport 80 dnat to {visitor.address}:{OUTSIDE_PORT}
        ip daddr 192.0.2.8 tcp dport 80 redirect to {HOST_PORT}
    }}; }}""")
    first.launch()
    first.tulle("network", "create", "--subnet", SUBNET, "shop")

    def start_projects() -> None:
        named = "-o", "com.docker.network.bridge.name=pages"
        added.docker("network", "create", "--subnet", SUBNET, *named, "wiki")
        added.docker("network", "create", "--subnet", OTHER_SUBNET, "blog")
        serve(added, "wiki", "wiki", "-p", "8001:80")
        serve(added, "db", "wiki")
        serve(added, "blog", "blog")

    def check() -> None:
        for name, (request, expected) in paths(added, visitor).items():
            wait_until(lambda: request().strip() == expected, 20, name)  # noqa: B023

    if is_bridge_first:
        start_projects()
        check()
    host.begin_launch(first, token=first.invite())
    host.wait_ready()
    added.wait_network("shop")
    wait_until(lambda: "172.18." in host.run("nft", "list set inet tulle routed").stdout)
    if not is_bridge_first:
        start_projects()
    check()
