"""Random firewalls, independent of any tool."""

import random
from typing import NamedTuple

CLIENTS = [{4: f"10.99.0.{number}", 6: f"fd99::{number}"} for number in (50, 51, 52)]
SERVICE_PORTS, MESH_PORT, PUBLISHED_PORT, DOCKER_PORT = (22, 5432), 6783, 443, 8080
LAYOUTS = "policy", "last rule", "log chain", "zone", "protocols", "interface", "new", "oracle", "none"
"""The forms of the default deny."""


class Rule(NamedTuple):
    """An explicit rule. ``client``: an index in ``CLIENTS``. ``port`` 0: any port and protocol."""

    verdict: str
    client: int | None
    protocol: str
    port: int

    def source(self, version: int) -> str:
        return "" if self.client is None else CLIENTS[self.client][version]


class Ruleset(NamedTuple):
    """``container``: rules for the address of a Docker container. ``closes_private``: as ufw-docker does."""

    seed: int
    layout: str
    input: list[Rule]
    forward: list[Rule]
    container: list[Rule]
    closes_private: bool

    def restricts_published(self, protocol: str) -> bool:
        """Whether an input rule refuses the published port to everybody, or allows it for one client."""
        for_port = (rule for rule in self.input if (rule.protocol, rule.port) == (protocol, PUBLISHED_PORT))
        return any((rule.client is None) != (rule.verdict == "accept") for rule in for_port)

    def bans(self, address: str) -> bool:
        banned = (rule.client for rule in self.input if rule.verdict != "accept")
        return any(address in CLIENTS[client].values() for client in banned if client is not None)


def generate(seed: int) -> Ruleset:
    rng = random.Random(seed)

    def rules(limit: int, *ports: int) -> list[Rule]:
        found = []
        for _ in range(rng.randint(0, limit)):
            client = rng.choice([None, *range(len(CLIENTS))])
            port = rng.choice(ports if client is None else (0, *ports))
            verdict = rng.choice(["accept", "accept", "drop", "reject"])
            found.append(Rule(verdict, client, rng.choice(["tcp", "tcp", "udp"]), port))
        return found

    explicit = rules(6, *SERVICE_PORTS, MESH_PORT, MESH_PORT), rules(3, PUBLISHED_PORT), rules(3, DOCKER_PORT)
    closes_private = rng.random() < 0.3
    # One rule for each client and protocol, because ufw would replace the earlier one.
    for_published = {(rule.client, rule.protocol): rule for rule in rules(4, PUBLISHED_PORT) if rule.port}
    for rule in for_published.values():
        explicit[0].insert(rng.randint(0, len(explicit[0])), rule)
    return Ruleset(seed, LAYOUTS[seed % len(LAYOUTS)], *explicit, closes_private)
