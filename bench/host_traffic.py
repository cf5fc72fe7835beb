"""What tulle costs the traffic between two hosts that has nothing to do with containers.

``paths.py`` has the method. ``python -m bench.host_traffic`` prints the results without saving them.
"""

from collections.abc import Callable, Sequence
from typing import Any

from bench import paths
from bench.all_results import ratio_table, speed_table
from bench.goals import GOALS, HOST_TRAFFIC_GOALS
from bench.paths import Ends, Load
from e2e.test_released_version import VERSION_0_7, released_host
from lab.host import Host
from lab.lab import Lab
from lab.wait import wait_until

ROUNDS, MILLISECONDS = 60, 20
BARE = "without tulle"
EMPTY = ", empty chains"
"""The limit of what faster rules can gain."""
PLAIN, FORWARDING = HOST_TRAFFIC_GOALS


def run() -> dict[str, Any]:
    """The ratios to hosts without tulle, by setup and measure."""
    with Lab() as lab:
        pairs = {BARE: _docker_hosts(lab.host)}
        variants = {"": lab.host, EMPTY: lab.host, ", version 0.7": lambda: released_host(lab, VERSION_0_7)}
        for setup in (PLAIN, FORWARDING):
            for suffix, make_host in variants.items():
                hosts = pairs[setup + suffix] = _docker_hosts(make_host)
                _start_cluster(hosts, forwards=setup == FORWARDING)
            for host in pairs[setup + EMPTY]:
                _remove_rules(host)
        compared = {name: Ends(near, far, str(far.address)) for name, (near, far) in pairs.items()}
        load = Load(paths.compile_load(lab.directory), ROUNDS, MILLISECONDS)
        load.serve(compared)
        return {"figures": paths.ratios(load.rates(compared), BARE)}


def _docker_hosts(make_host: Callable[[], Host]) -> list[Host]:
    hosts = [make_host(), make_host()]
    for host in hosts:
        paths.like_a_docker_host(host)
    return hosts


def _start_cluster(hosts: Sequence[Host], forwards: bool) -> None:
    """Each host gets a container. ``forwards``: both also publish a port, and are egress gateways."""
    near, far = hosts
    near.launch()
    far.launch(near)
    server = paths.through_tulle(near, far, "idle").server
    wait_until(lambda: all("fast-path=on" in host.view("connections") for host in hosts), 60, "the fast path")
    if forwards:
        far.tulle("publish", 8080, server.name)
        far.tulle("gateway", "add", "192.0.2.0/24", near.short, far.short)
        wait_until(lambda: all(map(_forwards, hosts)), 60, "the rules of the port and the gateway")


def _remove_rules(host: Host) -> None:
    """The base chains, routing rules and eBPF programs stay."""
    host.kill()
    tables = host.run("nft", "list", "tables").stdout.splitlines()
    host.nft("\n".join(f"flush {table}" for table in tables if "tulle" in table))


def _forwards(host: Host) -> bool:
    rules = host.run("nft", "list", "ruleset").stdout
    return "dport 8080" in rules and "routed connections" in rules


if __name__ == "__main__":
    result = run()
    print(ratio_table(result["figures"], digits=3), speed_table(GOALS["host_traffic"](result)), sep="\n")
