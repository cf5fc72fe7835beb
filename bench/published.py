"""Published ports, beside version 0.6 and DNAT rules on hosts without tulle. ``paths.py`` has the method.

The client is a machine of its own on the switch of the hosts. It connects to the container's own host, or to
another one. On the container's host, the DNAT rule is what Docker's ``-p`` sets up.

``python -m bench.published`` prints the results without saving them.
"""

from collections.abc import Sequence
from typing import Any

from bench import paths
from bench.all_results import speed_table
from bench.fast_path import WITHOUT_FAST_PATH
from bench.goals import GOALS
from bench.paths import PORT, Ends, Load
from e2e.test_released_version import released_host
from lab.host import Host
from lab.lab import Lab
from lab.namespace import Namespace
from lab.wait import wait_until

ROUNDS, MILLISECONDS = 21, 100
REMOTE, LOCAL = "a published port through another host", "a published port on the container's host"
EARLIER = "version 0.6"
BY_HAND = {REMOTE: "DNAT in front of a VXLAN with a bridge", LOCAL: "DNAT to a bridge"}


def run() -> dict[str, Any]:
    """The ratio and its spread, by "PATH, against OTHER: MEASURE"."""
    with Lab() as lab:
        ours, earlier = lab.make_hosts(2), [released_host(lab, WITHOUT_FAST_PATH) for _ in range(2)]
        bare, client = lab.make_hosts(2), lab.host()
        for host in (*ours, *earlier, *bare):
            paths.like_a_docker_host(host)
        compared = _published(client, ours)
        for place, ends in _published(client, earlier).items():
            compared[f"{place}, against {EARLIER}"] = ends
        for place, ends in _by_hand(client, bare).items():
            compared[f"{place}, against {BY_HAND[place]}"] = ends
        wait_until(lambda: "fast-path=on" in ours[0].view("connections"), 60, "the fast path")
        load = Load(paths.compile_load(lab.directory), ROUNDS, MILLISECONDS)
        load.serve(compared)
        rates = load.rates(compared)
    figures = {
        f"{other}: {measure}": paths.compared(by_path, place, other)
        for place in (REMOTE, LOCAL)
        for other in (f"{place}, against {EARLIER}", f"{place}, against {BY_HAND[place]}")
        for measure, by_path in rates.items()
    }
    return {"figures": figures}


def _published(client: Namespace, hosts: Sequence[Host]) -> dict[str, Ends]:
    entry, own = hosts
    entry.launch()
    own.launch(entry)
    server = own.container("server")
    own.attach(server, "--hostname", "server")
    own.tulle("publish", PORT, "server")
    wait_until(lambda: " fastdp " in entry.view("connections"), 60, "a tunnel")
    return {REMOTE: Ends(client, server, str(entry.address)), LOCAL: Ends(client, server, str(own.address))}


def _by_hand(client: Namespace, hosts: Sequence[Host]) -> dict[str, Ends]:
    """As with tulle, the client's address is kept: a server's default gateway is the translating host."""
    entry, own = hosts
    remote = paths.bridged_vxlan(entry, own, "10.99.0")
    entry.ip("address add 10.77.0.254/24 dev plain-br")
    remote.server.ip("route add default via 10.77.0.254")
    local = paths.plain_container(own, "local", "172.17.0.2")
    own.ip(
        "link add docker0 up type bridge",
        "address add 172.17.0.1/24 dev docker0",
        "link set local master docker0",
    )
    local.ip("route add default via 172.17.0.1")
    for host, backend in ((entry, remote.address), (own, "172.17.0.2")):
        rule = f"-A DOCKER -p tcp --dport {PORT} -j DNAT --to-destination {backend}"
        host.run("iptables", "-t", "nat", *rule.split())
    return {
        REMOTE: Ends(client, remote.server, str(entry.address)),
        LOCAL: Ends(client, local, str(own.address)),
    }


if __name__ == "__main__":
    print(speed_table(GOALS["published"](run())))
