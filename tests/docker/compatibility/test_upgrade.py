"""Containers that run keep their connection when the daemon is upgraded from the previous release."""

from ipaddress import IPv4Address

import pytest
from plugin_containers import wait_reached
from released_engines import use_released

from e2e.releases import PREVIOUS_RELEASE
from lab import Lab, Mode, wait_until
from lab.engines import engines
from lab.host import Host


def test_containers_of_all_kinds_keep_their_connection(monkeypatch: pytest.MonkeyPatch) -> None:
    """A namespace, a Docker container that was attached, and one on a Docker network."""
    with Lab(mode=Mode.ALWAYS_IPV6) as lab:
        (engine,) = engines(lab, 1)
        host = engine.host
        with monkeypatch.context() as before:
            use_released(host, PREVIOUS_RELEASE, before)
            host.launch()
            engine.wait_network()
            box = host.container("box")
            addresses = [host.attach(box).ip]
            engine.run("attached")
            addresses.append(IPv4Address(host.tulle("container", "attach", "attached").partition("/")[0]))
            engine.run("web", options=["--network", "tulle"])
            networks = engine.inspect("web")["NetworkSettings"]["Networks"]
            addresses.append(IPv4Address(networks["tulle"]["IPAddress"]))
            for address in addresses:
                assert box.pings(address)
            stream = box.ping_stream(addresses[2], lab.directory / "ping.log")
            host.stop()
        host.relaunch()
        assert all(box.pings(address) for address in addresses)
        shown = {row["Container"]: row["Addresses"] for row in host.json("ps")}
        assert sorted(one.partition("/")[0] for all_of in shown.values() for one in all_of) == sorted(
            map(str, addresses)
        )
        for name in ("attached", "web"):
            wait_until(lambda name=name: box.resolve(name), what=f"{name} has its name")
            assert f"{addresses[0]}" in engine.inside(name, "ping", "-c1", "-w20", addresses[0])
        gateway = "default via fd74:756c:6c65::53"
        wait_until(lambda: gateway in engine.inside("web", "ip", "-6", "route"), what="a way out over IPv6")
        sent, answered = stream.stop()
        assert answered >= sent - 1, "the upgrade interrupts no connection"
        host.tulle("container", "detach", box.reference)
        host.tulle("container", "detach", "attached")
        engine.docker("rm", "--force", "web")
        wait_until(lambda: host.json("ps") == [], what="nothing is left")


@pytest.mark.long
def test_isolated_networks_survive_an_upgrade_and_a_downgrade(
    lab: Lab, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Each mix of versions adds a network."""
    first, second = both = engines(lab, 2)
    copies: dict[str, list[tuple[str, str]]] = {}

    def ids_and_subnets(name: str) -> list[tuple[str, str]]:
        inspected = (engine.api("GET", f"/networks/{name}")[1] for engine in both)
        return [(network["Id"], network["IPAM"]["Config"][0]["Subnet"]) for network in inspected]

    def add_network_and_check_all(name: str) -> None:
        lab.wait_connected(lab.hosts)
        first.wait_network()
        first.docker("network", "create", "-d", "tulle", name)
        second.wait_network(name)
        second.run(f"db-{name}", options=["--network", name])
        first.run(f"web-{name}", options=["--network", name])
        copies[name] = ids_and_subnets(name)
        assert all(subnet.startswith("172.") for _, subnet in copies[name])
        for network, before in copies.items():
            wait_reached(first, f"web-{network}", f"db-{network}")
            assert ids_and_subnets(network) == before

    def restart(*hosts: Host) -> None:
        for host in hosts:
            host.stop()
            host.relaunch()

    for host in lab.hosts:
        use_released(host, PREVIOUS_RELEASE, monkeypatch)
    first.host.launch()
    second.host.launch(first.host)
    add_network_and_check_all("old")
    monkeypatch.undo()
    restart(first.host)
    add_network_and_check_all("mixed")
    restart(second.host)
    add_network_and_check_all("new")
    for host in lab.hosts:
        use_released(host, PREVIOUS_RELEASE, monkeypatch)
    restart(*lab.hosts)
    add_network_and_check_all("back")
