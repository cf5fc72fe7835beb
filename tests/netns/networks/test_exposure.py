"""Exposing the host on a container network: addresses, masquerading, and hiding."""

import asyncio
import contextlib
from collections.abc import Callable, Coroutine
from ipaddress import IPv4Interface
from typing import Any

import pytest

from lab import wait_until
from lab.container import Container as Space
from lab.echo import ask, serve
from lab.namespace import Namespace
from netns.support import Run, setting, shown
from tulle.host.containers.bridge import Bridge
from tulle.host.containers.expose import Exposure
from tulle.host.containers.netns_lookup import find_container
from tulle.host.containers.veth import VethConfig, attach
from tulle.host.firewall.ruleset import Exposed, FirewallConfig
from tulle.host.firewall.table import Firewall
from tulle.host.netlink.own_interfaces import DEFAULT_RESOLVER

pytestmark = pytest.mark.slow

HERE, ALSO, OTHER = (IPv4Interface(text) for text in ("10.32.0.9/12", "10.32.0.10/12", "10.99.0.9/24"))
INSIDE = IPv4Interface("10.32.0.1/12")
OUTSIDE = "192.168.7.2"

With = Callable[[Callable[[Exposure], Coroutine[Any, Any, Any]]], Any]


@pytest.fixture
def inside(run: Run, container: Space, wiring: VethConfig) -> Space:
    """A container that sends what it does not know to the host."""
    run(attach(run(find_container(container.reference)), [INSIDE], wiring))
    container.ip(f"route add 192.168.7.0/24 via {HERE.ip} dev tulle0 onlink")
    return container


@pytest.fixture
def outside(host: Namespace, make_container: Callable[[], Space]) -> Space:
    """A machine beside the host, which knows nothing of the network."""
    made = make_container()
    host.ip(f"link add wire type veth peer name wire netns {made.name}")
    host.ip("link set wire up", "addr add 192.168.7.1/24 dev wire")
    made.ip("link set wire up", f"addr add {OUTSIDE}/24 dev wire")
    return made


@pytest.fixture
def exposing(run: Run, bridge: Bridge) -> With:
    """Does something with an Exposure as a daemon would have it, each time a new one."""

    def exposing(work: Callable[[Exposure], Coroutine[Any, Any, Any]]) -> Any:
        async def scenario() -> Any:
            firewall = Firewall(FirewallConfig("tulle", resolver=DEFAULT_RESOLVER))
            await firewall.start()
            exposure = Exposure(bridge, firewall)
            await exposure.start()
            try:
                return await work(exposure)
            finally:
                exposure.stop()
                await firewall.stop()

        return run(scenario())

    return exposing


def test_an_exposed_host_and_containers_reach_each_other(
    host: Namespace, inside: Space, exposing: With
) -> None:
    exposing(lambda exposure: exposure.expose(HERE))
    assert inside.pings(HERE.ip)
    assert host.run("ping", "-c1", "-W60", str(INSIDE.ip), timeout=90).returncode == 0


def test_containers_are_masqueraded_to_the_hosts_address(
    inside: Space, outside: Space, exposing: With
) -> None:
    assert not inside.pings(OUTSIDE, wait=1)
    exposing(lambda exposure: exposure.expose(HERE))
    assert inside.pings(OUTSIDE)


def test_snat_rules_of_others_take_precedence(
    host: Namespace, inside: Space, outside: Space, exposing: With
) -> None:
    """Of two chains with the same priority, the newer one would come first."""
    host.ip("address add 192.168.7.7/24 dev wire")
    host.run("iptables", "-t", "nat", "-A", "POSTROUTING", "-o", "wire", "-j", "SNAT", "--to", "192.168.7.7")
    exposing(lambda exposure: exposure.expose(HERE))
    with contextlib.ExitStack() as cleanup:
        serve(cleanup, outside, 80)
        assert wait_until(lambda: ask(inside, OUTSIDE, 80))[1] == "192.168.7.7"


def test_others_reach_containers_through_the_host(inside: Space, outside: Space, exposing: With) -> None:
    """The container has no route back to them, so the host masquerades."""
    inside.ip("route del 192.168.7.0/24")
    outside.ip("route add 10.32.0.0/12 via 192.168.7.1")
    exposing(lambda exposure: exposure.expose(HERE))
    assert outside.pings(INSIDE.ip)


def test_without_masquerade_sources_are_kept(inside: Space, outside: Space, exposing: With) -> None:
    exposing(lambda exposure: exposure.expose(HERE, masquerade=False))
    assert not inside.pings(OUTSIDE, wait=1)
    outside.ip("route add 10.32.0.0/12 via 192.168.7.1")
    assert inside.pings(OUTSIDE)


def test_traffic_among_containers_keeps_its_source(
    host: Namespace,
    run: Run,
    wiring: VethConfig,
    inside: Space,
    make_container: Callable[[], Space],
    exposing: With,
) -> None:
    exposing(lambda exposure: exposure.expose(HERE))
    other = make_container()
    run(attach(run(find_container(other.reference)), [IPv4Interface("10.32.0.2/12")], wiring))
    with other.socket() as listening, inside.socket() as sending:
        listening.bind(("10.32.0.2", 5000))
        sending.sendto(b"hello", ("10.32.0.2", 5000))
        assert listening.recvfrom(100)[1][0] == str(INSIDE.ip)


def test_exposed_addresses_are_listed_by_the_next_daemon_too(
    host: Namespace, exposing: With, inside: Space, outside: Space
) -> None:
    async def expose(exposure: Exposure) -> None:
        await exposure.expose(OTHER, masquerade=False)
        await exposure.expose(HERE)
        await exposure.expose(ALSO)

    async def listed(exposure: Exposure) -> list[Exposed]:
        return await exposure.exposed()

    exposing(expose)
    assert exposing(listed) == [Exposed(HERE), Exposed(ALSO), Exposed(OTHER, masquerade=False)]
    assert inside.pings(OUTSIDE)


def test_exposing_again_changes_masquerading(host: Namespace, exposing: With) -> None:
    async def work(exposure: Exposure) -> list[list[Exposed]]:
        seen = []
        for masquerade in (True, True, False, True):
            await exposure.expose(HERE, masquerade)
            seen.append(await exposure.exposed())
        return seen

    assert exposing(work) == [[Exposed(HERE, masquerade)] for masquerade in (True, True, False, True)]
    assert "masquerade" in host.run("nft", "list", "ruleset").stdout


def test_hiding_one_keeps_the_others(host: Namespace, exposing: With) -> None:
    async def work(exposure: Exposure) -> list[bool]:
        for address in (HERE, ALSO, OTHER):
            await exposure.expose(address)
        return [await exposure.hide(address) for address in (HERE, HERE, OTHER)]

    assert exposing(work) == [True, False, True]
    (seen,) = shown(host, "-4", "addr", "show", "tulle")
    assert [info["local"] for info in seen["addr_info"]] == [str(DEFAULT_RESOLVER), str(ALSO.ip)]
    ruleset = host.run("nft", "list", "ruleset").stdout
    assert "from 10.32.0.0/12" in ruleset
    assert "10.99.0.0/24" not in ruleset


def test_hiding_the_last_ends_masquerading(host: Namespace, exposing: With) -> None:
    async def work(exposure: Exposure) -> None:
        await exposure.expose(HERE)
        await exposure.hide(HERE)

    exposing(work)
    assert "masquerade" not in host.run("nft", "list", "ruleset").stdout


def test_the_resolver_is_not_an_exposed_address(exposing: With) -> None:
    async def work(exposure: Exposure) -> tuple[list[Exposed], bool]:
        return await exposure.exposed(), await exposure.hide(IPv4Interface(DEFAULT_RESOLVER))

    assert exposing(work) == ([], False)


def test_the_host_forwards_from_the_first_exposure_on(host: Namespace, exposing: With) -> None:
    host.run("sysctl", "-qw", "net.ipv4.ip_forward=0")
    exposing(lambda exposure: asyncio.sleep(0))
    assert setting(host, "ipv4/conf/tulle/forwarding") == "0"
    exposing(lambda exposure: exposure.expose(HERE))
    assert setting(host, "ipv4/conf/tulle/forwarding") == "1"
    assert setting(host, "ipv4/ip_forward") == "0"  # others read it


def test_an_exposed_address_is_announced(inside: Space, exposing: With) -> None:
    """A container that knew the address elsewhere learns that it is here now."""
    inside.ip(f"neigh add {HERE.ip} lladdr 02:00:00:00:00:99 dev tulle0 nud stale")
    exposing(lambda exposure: exposure.expose(HERE))

    def known() -> set[str]:
        return {one.get("lladdr") for one in shown(inside, "-4", "neigh") if one["dst"] == str(HERE.ip)}

    wait_until(lambda: known() == {"02:00:00:00:00:01"}, what="the container knows where the address is")


def test_exposed_addresses_are_known_while_the_bridge_is_gone(host: Namespace, exposing: With) -> None:
    """Somebody removed it; the daemon makes another within seconds, and is asked for its state meanwhile."""

    async def work(exposure: Exposure) -> list[Exposed]:
        await exposure.expose(HERE)
        host.ip("link delete tulle")
        return await exposure.exposed()

    assert exposing(work) == [Exposed(HERE, True)]
