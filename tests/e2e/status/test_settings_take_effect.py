"""Generated ports, allow rules and gateways, valid or not: each is refused, in effect or reported.

Labels and network options are in ``unit/features/test_labels_take_effect.py``.
"""

from collections.abc import Iterator
from random import Random
from typing import NamedTuple

import pytest

from e2e.port_clients import backend
from lab import CommandFailed, Container, Host, Lab, wait_until
from lab.reach import ANSWERED, Echo, attempt, is_allowed

CASES = 10
PRINTER = "192.168.8.2"
"""A machine that only the second host reaches."""


class Site(NamedTuple):
    host: Host
    gateway: Host
    client: Container
    server: str
    """The container "web", as commands take it."""


@pytest.fixture(scope="module")
def site() -> Iterator[Site]:
    with Lab() as lab:
        host, gateway = lab.cluster(2)
        printer = lab.container("printer")
        gateway.ip(
            f"link add office up type veth peer name eth0 netns {printer.name}",
            "address add 192.168.8.1/24 dev office",
        )
        printer.ip(f"address add {PRINTER}/24 dev eth0", "link set eth0 up")
        web = backend(host, "web")
        with Echo(web, 80), Echo(printer, 80):
            yield Site(host, gateway, backend(host, "app"), web.reference)


def is_accepted(host: Host, noun: str, *arguments: str) -> bool:
    """Run ``NOUN add``. A refusal must be one line, and change nothing."""
    before = host.json(noun, "ls")
    try:
        host.tulle(noun, "add", *arguments)
    except CommandFailed as failed:
        refusal = failed.stderr.strip()
    else:
        return True
    assert len(refusal.splitlines()) == 1, refusal
    assert host.json(noun, "ls") == before, arguments
    return False


def test_each_port_is_refused_in_effect_or_reported(site: Site) -> None:
    host, random, outcomes = site.host, Random(2), set()
    forms = [
        "{}:80",
        "{}:80/tcp",
        "{}:80/udp",
        "{}:80/UDP",
        "192.0.2.9:{}:80",
        "{}:80/icmp",
        "{}0:80",
        "{};80",
    ]
    for port in range(8000, 8000 + CASES):
        form, name = (
            random.choice(forms).format(port),
            random.choice(["web", "web", "web", "WEB", "wbe", "w b"]),
        )
        if not is_accepted(host, "port", form, name):
            outcomes.add("refused")
            continue
        wait_until(
            lambda port=port: str(port) in host.http("GET", "/published-ports")[1], what="it is listed"
        )

        def outcome(port: int = port, udp: bool = form.lower().endswith("udp")) -> str:
            if attempt(site.gateway, host.address, port, udp) == ANSWERED:
                return "in effect"
            return "reported" if any(str(port) in line for line in host.report()["Warnings"]) else ""

        outcomes.add(wait_until(outcome, what=f"port add {form} {name} works or is reported"))
    assert outcomes == {"refused", "in effect", "reported"}


def test_each_allow_rule_is_refused_in_effect_or_reported(site: Site) -> None:
    host, random, outcomes = site.host, Random(1), set()
    (web,), (app,) = host.knows("web"), host.knows("app")
    senders = {
        "app": True,
        "APP": True,
        f"{app}/12": True,
        "10.32.0.0/12": True,
        "other": False,
        "a/b": False,
    }
    ports = {"": True, ":80": True, ":70-90": True, ":80/udp": False, ":81": False, ":90-70": False}
    for _ in range(CASES):
        sender, port = random.choice(list(senders)), random.choice(list(ports))
        if not is_accepted(host, "policy", site.server, sender + port):
            outcomes.add("refused")
            continue
        if senders[sender] and ports[port]:
            assert is_allowed(site.client, web, 80), sender + port
            outcomes.add("allowed")
        else:
            wait_until(lambda: attempt(site.client, web, 80) != ANSWERED, what=f"{sender}{port} denies app")
            outcomes.add("denied")
        host.tulle("policy", "reset", site.server)
    assert outcomes == {"refused", "allowed", "denied"}


def test_each_gateway_is_refused_in_effect_or_reported(site: Site) -> None:
    host, random, outcomes = site.host, Random(1), set()
    subnets = ["192.168.8.0/24", "192.168.0.0/16", PRINTER, f"{PRINTER}/24", "192.168.8.0/33"]
    for _ in range(CASES):
        subnet, through = random.choice(subnets), random.choice([site.gateway.short] * 3 + ["nowhere"])
        arguments = subnet, through, "--check", random.choice([PRINTER, PRINTER, PRINTER, "printer"])
        if not is_accepted(host, "gateway", *arguments):
            outcomes.add("refused")
            continue
        assert is_allowed(site.client, PRINTER, 80), arguments
        outcomes.add("in effect")
        (listed,) = host.json("gateway", "ls")["gateways"]
        host.tulle("gateway", "rm", listed["subnet"])
        wait_until(lambda: attempt(site.client, PRINTER, 80) != ANSWERED, what="the gateway is gone")
    assert outcomes == {"refused", "in effect"}
