"""What a container learns about its own network, on a bridge and on tulle, with and without ``ports``.

Popular images ask these questions at their start. Each question names some that depend on its answer.
"""

import json
import socket
from collections.abc import Generator
from ipaddress import IPv4Address, IPv4Interface
from typing import Any

import pytest
from port_containers import is_current

from lab import CommandFailed, Lab, wait_until
from lab.engines import IMAGE, Engine, joined_engines
from testlib.boxes import UDP, Box

OUTSIDE, MDNS = "192.0.2.1", "224.0.0.251"
PORTS = "-p", "80"
ON_A_BRIDGE = {
    "interfaces without an address": [],  # hotio, binhex and NordLynx loop over all interfaces
    "addresses": "one for each network",  # Jellyfin, AdGuard Home, Homebridge, Docker-in-Docker
    "routes on interfaces without an address": [],  # gluetun
    "default routes": 1,  # gluetun, Tailscale, Pi-hole
    "the first route names the gateway and its interface": True,  # Testcontainers, most shell scripts
    "the kernel's route is the own subnet": True,  # Transmission with OpenVPN
    "the gateway is in the own subnet": True,  # hotio, firewalls of development containers
    "the gateway responds": True,
    "destinations with another interface or source": [],  # Home Assistant
    "route changes that fail": [],  # all VPN clients
}
ON_TULLE = ON_A_BRIDGE | {"the gateway is in the own subnet": False}
ON_BOTH = ON_A_BRIDGE | {"destinations with another interface or source": [MDNS]}
"""Multicast keeps its route to the tulle network, so that it reaches the other hosts."""
CASES = {
    "bridge": (["bridged"], (), ON_A_BRIDGE),
    "bridge with ports": (["bridged"], PORTS, ON_A_BRIDGE),
    "tulle": (["overlaid"], (), ON_TULLE),
    "tulle with ports": (["overlaid"], PORTS, ON_TULLE | {"interfaces without an address": ["eth1"]}),
    # The manual's remedy. The network with the first name gets the default route.
    "both": (["bridged", "overlaid"], (), ON_BOTH),
    "both with ports": (["bridged", "overlaid"], PORTS, ON_BOTH),
}


@pytest.fixture(scope="module")
def engines() -> Generator[list[Engine]]:
    with Lab() as lab:
        first, second = joined_engines(lab, 2)
        first.docker("network", "create", "-d", "tulle", "overlaid")
        second.wait_network("overlaid")
        for engine in (first, second):
            engine.docker("network", "create", "--subnet", "10.88.0.0/24", "bridged")
        yield [first, second]


def listed(box: Box, command: str) -> list[Any]:
    return list(json.loads(box.ip(f"-4 -json {command}")))


def source_for(box: Box, destination: str) -> str:
    with box.inside(lambda: socket.socket(type=UDP)) as probe:
        probe.connect((destination, 9))  # sends nothing
        return str(probe.getsockname()[0])


def failing(box: Box, *commands: str) -> list[str]:
    failed = []
    for command in commands:
        try:
            box.ip(command)
        except CommandFailed as error:
            failed.append(f"{command}: {error}")
    return failed


def answers(box: Box) -> dict[str, object]:
    links = {link["ifname"] for link in json.loads(box.ip("-json link show up"))} - {"lo"}
    addresses = {
        IPv4Interface((address["local"], address["prefixlen"])): link["ifname"]
        for link in listed(box, "address")
        for address in link["addr_info"]
        if link["ifname"] != "lo"
    }
    networks = box.engine.inspect(box.name)["NetworkSettings"]["Networks"].values()
    is_as_inspected = {str(own.ip) for own in addresses} == {network["IPAddress"] for network in networks}
    routes, defaults = listed(box, "route"), listed(box, "route show default")
    gateway, link = defaults[0]["gateway"], defaults[0]["dev"]
    (own,) = (address for address, name in addresses.items() if name == link)
    first_route = box.engine.inside(box.name, "ip", "route").split()[:5]
    kernel_routes = [route["dst"] for route in listed(box, f"route show dev {link} proto kernel")]
    ping = "exec", box.name, "ping", "-c1", "-W10", gateway
    return {
        "interfaces without an address": sorted(links.difference(addresses.values())),
        "addresses": "one for each network" if is_as_inspected else addresses,
        "routes on interfaces without an address": [
            route["dst"] for route in routes if route["dev"] not in addresses.values()
        ],
        "default routes": len(defaults),
        "the first route names the gateway and its interface": (
            first_route == ["default", "via", gateway, "dev", link]
        ),
        "the kernel's route is the own subnet": kernel_routes == [str(own.network)],
        "the gateway is in the own subnet": IPv4Address(gateway) in own.network,
        "the gateway responds": box.engine.docker(*ping, check=False).returncode == 0,
        "destinations with another interface or source": [
            destination
            for destination in (OUTSIDE, MDNS, gateway, str(own.network[-2]))
            if (listed(box, f"route get {destination}")[0]["dev"], source_for(box, destination))
            != (link, str(own.ip))
        ],
        "route changes that fail": failing(
            box,
            f"route replace 198.51.100.0/24 via {gateway} dev {link}",
            f"route replace 198.51.100.0/24 via {gateway}",
            f"route replace default via {gateway} table 10",
            "route delete default",
            f"route replace {OUTSIDE} via {gateway} dev {link} table 10",
            f"route add default via {gateway}",
        ),
    }


@pytest.mark.parametrize("case", CASES)
def test_a_container_gets_the_answers_of_a_bridge(engines: list[Engine], case: str) -> None:
    networks, options, expected = CASES[case]
    for engine in engines:
        box = Box(engine, case.replace(" ", "-"))
        settings = "--name", box.name, "--stop-signal", "KILL", "--network", networks[0], *options
        engine.docker("create", *settings, IMAGE, "sleep", "infinity")
        for network in networks[1:]:
            engine.docker("network", "connect", network, box.name)
        engine.docker("start", box.name)
        if not is_current(engine):  # it starts the process before tulle has finished
            wait_until(lambda box=box: len(box.visible_addresses()) == len(networks))
        assert answers(box) == expected
