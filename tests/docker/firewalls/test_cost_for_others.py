"""How many of tulle's base chains and rules a packet passes that has nothing to do with tulle.

Each costs all traffic of the host some time (docs/dev/performance.md), so raise these numbers only with a
measurement of `make bench PARTS=one_host`.
"""

import json
from pathlib import Path
from typing import Any

from lab import Host, Lab, wait_until
from lab.engines import Engine, joined_engines
from lab.namespace import Namespace

LOOPBACK_PORT, EGRESS_PORT = 40001, 40002
COMMENT = "visits"


class DockerContainer(Namespace):
    def __init__(self, engine: Engine, name: str) -> None:
        super().__init__(name)
        self._pid = engine.pid(name)

    @property
    def path(self) -> Path:
        return Path(f"/proc/{self._pid}/ns/net")


def listed(host: Host, kind: str) -> list[Any]:
    objects = json.loads(host.run("nft", "--json", "list", "ruleset").stdout)["nftables"]
    return [each[kind] for each in objects if kind in each and each[kind]["table"].startswith("tulle")]


def place(nft_object: Any, chain: str = "chain") -> str:
    return f"{nft_object['family']} {nft_object['table']} {nft_object[chain]}"


def count_visits(host: Host, port: int) -> None:
    """Put a counter before each rule."""
    counter = f'udp dport {port} counter comment "{COMMENT} {port}"'
    rules = (rule for rule in listed(host, "rule") if not rule.get("comment", "").startswith(COMMENT))
    host.nft("\n".join(f"insert rule {place(rule)} position {rule['handle']} {counter}" for rule in rules))


def visits(host: Host, port: int) -> tuple[int, int]:
    """The base chains and the rules that the counted packets have passed."""
    passed = [
        place(rule)
        for rule in listed(host, "rule")
        if rule.get("comment") == f"{COMMENT} {port}"
        for _ in range(rule["expr"][-1]["counter"]["packets"])
    ]
    base_chains = {place(chain, "name") for chain in listed(host, "chain") if "hook" in chain}
    return len(base_chains.intersection(passed)), len(passed)


def test_the_loopback_and_the_egress_of_a_bridge(lab: Lab) -> None:
    (engine,) = joined_engines(lab, 1)
    host, outside = engine.host, lab.host("outside")
    engine.docker("network", "create", "-d", "tulle", "shop")
    engine.run("web", options=["--network", "shop", "-p", "8080:80"])
    engine.run("bystander")
    wait_until(lambda: "tulle-gwbridge" in host.run("nft", "list", "tables").stdout)
    host.kill()  # it would remove the counters
    host.nft(
        "\n".join(
            f"table {family} tulle-check; delete table {family} tulle-check" for family in ("ip", "ip6")
        )
    )
    bystander = DockerContainer(engine, "bystander")
    flows = {
        LOOPBACK_PORT: (host, host, "127.0.0.1"),
        EGRESS_PORT: (bystander, outside, str(outside.address)),
    }
    found = {}
    for port, (source, destination, address) in flows.items():
        with source.socket() as client, destination.socket() as server:
            server.bind((address, port))
            client.sendto(b"only this first packet passes NAT chains", (address, port))
            server.recv(100)
            count_visits(host, port)
            client.sendto(b"counted", (address, port))
            server.recv(100)
        found[port] = visits(host, port)
    assert found == {LOOPBACK_PORT: (10, 30), EGRESS_PORT: (8, 18)}
