"""What tulle costs the traffic between two hosts that involves no container."""

from collections.abc import Sequence

from bench import paths
from bench.effort import effort
from bench.load import Comparison, Ends, Load, compile_load
from bench.previous import previous_hosts
from lab.host import Host
from lab.lab import Lab
from lab.mode import Mode
from lab.wait import wait_until

ROUNDS, MILLISECONDS = effort(100, 2), 20


def run() -> dict[str, Comparison]:
    """The ratios of each setup to hosts without tulle, and to the previous release."""
    with Lab(mode=Mode.UNAUTHENTICATED) as lab:
        pairs: dict[str, Sequence[Host]] = {"bare": lab.make_hosts(2)}
        cases = {}
        for setup in ("containers", "forwarding"):
            previous = f"previous_{setup}"
            pairs |= {setup: lab.make_hosts(2), previous: previous_hosts(lab, 2)}
            cases |= {setup: (setup, "bare"), previous: (setup, previous)}
        for host in lab.hosts:
            paths.like_a_docker_host(host)
        for setup in cases:
            _start_cluster(pairs[setup], forwards=setup.endswith("forwarding"))
        paths.pause_firewall_check([*pairs["containers"], *pairs["forwarding"]])
        compared = {setup: Ends(near, far, str(far.address)) for setup, (near, far) in pairs.items()}
        return Load(compile_load(lab.directory), ROUNDS, MILLISECONDS, compared).compare(cases)


def _start_cluster(hosts: Sequence[Host], forwards: bool) -> None:
    """Each host gets a container. ``forwards``: both also publish a port, and are egress gateways."""
    near, far = hosts
    near.launch()
    far.launch(near)
    server = paths.through_tulle(near, far, "idle").server
    wait_until(lambda: all("fast-path=on" in host.view("connections") for host in hosts), 60, "the fast path")
    if forwards:
        far.tulle("port", "add", 8080, server.name)
        far.tulle("gateway", "add", "192.0.2.0/24", near.short, far.short)
        wait_until(lambda: all(map(_forwards, hosts)), 60, "the rules of the port and the gateway")


def _forwards(host: Host) -> bool:
    rules = host.run("nft", "list", "ruleset").stdout
    return "dport 8080" in rules and "routed connections" in rules
