"""An engine has the isolated networks of all hosts, and they have those that were made in it."""

import asyncio
import time
from ipaddress import IPv4Network
from types import SimpleNamespace
from typing import Any, cast
from unittest.mock import Mock, patch

import msgspec
import pytest
from announcements import describe

from runtimes.docker.plugin.networks.sync_lab import (
    NOW,
    PROJECT,
    TWO,
    FakeEngine,
    Here,
    let_time_pass,
    new_engine,
    preferred,
    subnets,
    tell_from_elsewhere,
    use_elsewhere,
)
from testlib.problem_codes import provoked, provoked_alone
from tulle.core.networks.isolated import RESTART_TIME
from tulle.errors import Kind, StorageError, UserError
from tulle.host.concurrency import grace_period
from tulle.host.concurrency.checks import REPORT_DELAY
from tulle.mesh.peername import PeerName
from tulle.networks.channel import NetworkChannel
from tulle.networks.docker_subnets import DOCKER
from tulle.networks.host_advertisements import (
    has_containers_on,
    has_isolated_address,
    has_legacy_names,
    uses_network,
)
from tulle.networks.network import HOST_ADDRESS, Network
from tulle.problems import Code
from tulle.runtimes.docker.client import TIMEOUT, EngineRefused, EngineUnreachable
from tulle.runtimes.docker.plugin.networks import engine_copies, network_lifecycle, network_status
from tulle.runtimes.docker.plugin.networks.copy_settings import creation_request
from tulle.runtimes.docker.plugin.networks.engine_networks import ListedNetwork

from ..conftest import WHOLE, Records


@pytest.fixture
def engine() -> FakeEngine:
    return new_engine()


def names(engine: FakeEngine) -> list[str]:
    return sorted(one["Name"] for one in engine.there.values())


async def test_a_network_created_in_the_engine_exists_on_all_hosts(engine: FakeEngine) -> None:
    ident = engine.make("shop", "172.18.0.0/16", Labels={"a": "b"})
    await engine.ours.publish(ident)
    (network,) = engine.ours.networks.all()
    labels = {"a": "b", HOST_ADDRESS: "172.18.0.1"}
    assert (network.name, network.subnet, network.labels) == ("shop", "172.18.0.0/16", labels)
    assert await engine.ours.of(engine.known.get(ident)) == network
    await engine.synchronize()
    assert names(engine) == ["shop"]
    await engine.request("DELETE", f"/networks/{ident}")
    assert engine.ours.networks.all() == []


async def test_a_network_that_others_use_is_only_removed_here(engine: FakeEngine) -> None:
    here = engine.ours.networks
    network = here.create(Network(name="shop", subnet="10.9.0.0/24"))
    here.channel.hosts.known_peers({TWO})
    other = NetworkChannel(TWO)
    describe(other, [network], [])
    for payload in other.hosts.encode_all("weave", NOW):
        here.channel.hosts.merge("weave", payload, TWO, False, NOW)
    await engine.synchronize()
    (record,) = engine.known.all()
    await engine.request("DELETE", f"/networks/{record.ident}")
    await engine.synchronize()
    assert (names(engine), here.all()) == ([], [network])

    ident = engine.make("shop", "172.18.0.0/16")  # created by the user again: it is the same network
    await engine.ours.publish(ident)
    with pytest.raises(UserError, match="is replacing the network"):
        await engine.ours.of(engine.known.get(ident))
    await engine.synchronize()
    (record,) = engine.known.all()
    assert (record.isolated, record.subnet_text, here.all()) == (network.id, "10.9.0.0/24", [network])

    engine.pruning = True
    await engine.request("DELETE", f"/networks/{record.ident}")
    await engine.synchronize()
    assert names(engine) == ["shop"]


@pytest.mark.parametrize("pruning", [True, False])
async def test_a_network_of_stopped_containers_outlasts_only_prune(engine: FakeEngine, pruning: bool) -> None:
    engine.pruning = pruning
    ident = engine.make("shop", "172.18.0.0/16")
    await engine.ours.publish(ident)
    engine.stopped = [ident]
    await engine.request("DELETE", f"/networks/{ident}")
    await engine.synchronize()
    assert names(engine) == (["shop"] if pruning else [])


async def test_networks_of_other_hosts_appear_and_disappear(engine: FakeEngine) -> None:
    network = engine.ours.networks.create(Network(name="shop", subnet="10.9.0.0/24"))
    await engine.synchronize()
    (record,) = engine.known.all()
    assert record.isolated == network.id
    engine.ours.networks.remove(network)
    assert await engine.synchronize()
    assert names(engine) == ["shop"]
    engine.busy = 2  # its last container is about to go
    while await engine.synchronize():
        assert names(engine) == ["shop"]
    assert names(engine) == []


async def replace_on_another_host(engine: FakeEngine) -> Network:
    """Returns the former network, which the engine still has."""
    here = engine.ours.networks
    engine.has_unique_names = True
    former = here.create(Network(name="shop", subnet="10.9.0.0/24"))
    await engine.synchronize()
    here.remove(former)
    here.create(Network(name="shop", subnet="10.9.1.0/24"))
    return former


async def refused_pass(engine: FakeEngine, at: float) -> bool:
    """A pass in which Docker refuses a removal. Returns whether another is due."""
    engine.busy = 1
    with patch.object(network_status, "time", SimpleNamespace(monotonic=lambda: at)):
        is_due = await engine.synchronize()
    assert engine.busy == 0
    return is_due


@pytest.mark.parametrize(
    ("message", "status", "needs_restart"),
    [("has active endpoints", 403, True), ("no space left on device", 500, False)],
)
async def test_an_unused_copy_that_docker_keeps_is_a_problem(
    engine: FakeEngine, message: str, status: int, needs_restart: bool
) -> None:
    engine.refusal = message, status
    await replace_on_another_host(engine)
    assert await refused_pass(engine, at=0)
    assert engine.problems() == []  # its last container may be exiting
    assert await refused_pass(engine, at=REPORT_DELAY)
    (problem,) = engine.problems()
    assert problem.code is Code.DOCKER_NETWORK_REFUSED
    assert problem.facts.endswith(f"shop: {message}")
    assert ("systemctl restart docker" in problem.remedy) == needs_restart
    engine.reconciler.status.retry_now()
    await engine.synchronize()
    assert engine.problems() == []
    assert [record.subnet_text for record in engine.known.all()] == ["10.9.1.0/24"]


async def test_a_container_on_a_kept_copy_restarts_the_grace_period(engine: FakeEngine) -> None:
    former = await replace_on_another_host(engine)
    await refused_pass(engine, at=0)
    with patch.object(engine.ours.networks.channel.hosts, "uses", lambda ident: ident == former.id):
        await refused_pass(engine, at=REPORT_DELAY)
    assert engine.problems() == []
    await refused_pass(engine, at=2 * REPORT_DELAY)
    assert engine.problems() == []


async def test_a_network_that_another_host_replaces_is_never_missing(engine: FakeEngine) -> None:
    here = engine.ours.networks
    for subnet in ("10.9.0.0/24", "10.9.0.0/24", "10.9.1.0/24"):
        for former in here.all():
            here.remove(former)
            await engine.synchronize()
            assert names(engine) == ["shop"]
        here.create(Network(name="shop", subnet=subnet))
        await engine.synchronize()
        ((_, there),) = engine.there.items()
        assert there["IPAM"]["Config"][0]["Subnet"] == subnet


async def test_ipv6_is_a_property_of_the_network_in_all_engines(
    engine: FakeEngine, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Except where the host has none. Docker's own subnet for it is no matter of ours."""
    ident = engine.make("six", "10.1.0.0/24", EnableIPv6=True)
    engine.there[ident]["IPAM"]["Config"].append({"Subnet": "fd00:1::/64", "IPRange": "fd00:1::/80"})
    await engine.ours.publish(ident)
    (network,) = engine.ours.networks.all()
    adopted = msgspec.convert(engine.there[ident], ListedNetwork).as_network("tulle", 1376, True)
    assert adopted.subnet_text == "10.1.0.0/24"
    for here in (True, False):
        monkeypatch.setattr(engine_copies, "uses_ipv6", lambda here=here: here)
        for known in engine.known.all():  # as on another host
            engine.known.remove(known.ident)
        engine.there.clear()
        await engine.synchronize()
        (made,) = engine.there.values()
        assert (made["Name"], made["EnableIPv6"]) == (network.name, here)


async def test_a_daemon_that_exited_meanwhile_publishes_later(engine: FakeEngine) -> None:
    engine.make("shop", "172.18.0.0/16")
    await engine.synchronize()
    assert [network.name for network in engine.ours.networks.all()] == ["shop"]


async def test_a_network_that_cannot_be_published_does_not_block_others(
    engine: FakeEngine, caplog: pytest.LogCaptureFixture
) -> None:
    engine.make("small", "10.9.1.0/30")
    engine.ours.networks.create(Network(name="shop", subnet="10.9.0.0/24"))
    for _ in range(2):
        await engine.synchronize()
    assert names(engine) == ["shop", "small"]
    (said,) = (record.getMessage() for record in caplog.records if record.levelname == "WARNING")
    assert "small: 10.9.1.0/30 cannot be the subnet" in said


async def test_each_network_is_replaced_immediately(
    engine: FakeEngine, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Docker refuses to start a container while one of its networks is missing."""
    here = engine.ours.networks
    for name, subnet in (("back", "172.18.0.0/16"), ("front", "172.19.0.0/16")):
        await engine.ours.publish(engine.make(name, subnet))
    for own in here.all():
        here.create(preferred(own))
    counts = list[int]()
    request = engine.request

    async def counted(*words: Any, **more: Any) -> bytes:
        answer = await request(*words, **more)
        counts.append(len(engine.there))
        return answer

    monkeypatch.setattr(engine, "request", counted)
    await engine.synchronize()
    assert counts[1:] == [1, 2, 1, 2]


async def test_of_two_networks_of_one_name_the_unused_one_yields(engine: FakeEngine) -> None:
    here = cast(Here, engine.ours.networks)
    await engine.ours.publish(engine.make("shop", "172.18.0.0/16"))
    (own,) = here.all()
    here.create(preferred(own))
    here.in_use = {own.id}
    await engine.synchronize()
    assert engine.known.all()[0].isolated == own.id
    here.in_use = set()
    await engine.synchronize()
    (record,) = engine.known.all()
    (left,) = here.channel.live
    assert record.isolated == left != own.id


async def test_docker_allocates_no_addresses_where_others_have_low_ones(engine: FakeEngine) -> None:
    here = cast(Here, engine.ours.networks)
    await engine.ours.publish(engine.make_by_api("shop", "172.18.0.0/16"))
    (network,) = here.all()
    engine.known.joined.update(engine.there)
    other = NetworkChannel(PeerName(2))
    for address, in_use, allocates in (
        (network.range[-9], set[str](), "default"),
        (network.range[2], {network.id}, "default"),
        (network.range[2], set[str](), "tulle"),
    ):
        describe(other, [network], [], {network.id: [address]})
        (payload,) = other.hosts.encode_all("weave", NOW)
        here.channel.hosts.known_peers({PeerName(2)})
        here.channel.hosts.merge("weave", payload, PeerName(2), True, NOW)
        here.in_use = in_use
        await engine.synchronize()
        (there,) = engine.there.values()
        assert there["IPAM"]["Driver"] == allocates
        assert engine.known.all()[0].isolated == network.id


async def test_an_engine_keeps_its_own_network_of_that_name(engine: FakeEngine) -> None:
    """The one of all hosts has another name there, until that is free and no container needs it."""
    here = engine.ours.networks
    network = here.create(Network(name="shop", subnet="10.9.0.0/24"))
    engine.there["own"] = {"Id": "own", "Name": "shop", "Driver": "bridge"}
    await engine.synchronize()
    assert names(engine) == ["shop", "shop.tulle"]
    assert engine.ours.renamed() == {"shop": "shop.tulle"}
    said = provoked_alone(Code.NETWORK_RENAMED, engine.problems())
    assert "docker network connect shop.tulle" in said
    engine.there["own"]["Labels"] = {"com.docker.compose.project": "shop"}
    await engine.synchronize()
    assert "`docker compose down` and then" in provoked_alone(Code.NETWORK_RENAMED, engine.problems())

    del engine.there["own"]
    (record,) = engine.known.all()
    engine.stopped = [record.ident]
    await engine.synchronize()
    assert names(engine) == ["shop", "shop.tulle"]
    engine.stopped = []
    await engine.synchronize()
    assert (names(engine), engine.problems(), here.all()) == (["shop"], [], [network])


@pytest.mark.parametrize("subnet", ["172.18.0.0/16", "10.9.0.0/24"])
@pytest.mark.parametrize("first", [True, False])
async def test_a_network_that_a_user_creates_at_the_same_time_is_not_a_second_one(
    engine: FakeEngine, subnet: str, first: bool
) -> None:
    here = engine.ours.networks
    network = here.create(Network(name="shop", subnet="10.9.0.0/24"))
    if not first:
        await engine.synchronize()
    await engine.ours.publish(engine.make("shop", subnet))
    if first:  # the engine accepts both if they arrive together
        await engine.ours._copies.create(network)
    assert names(engine) == ["shop", "shop"]
    await engine.synchronize()
    (left,) = engine.there.values()
    assert left["IPAM"]["Config"][0]["Subnet"] == network.subnet
    assert left["IPAM"]["Driver"] == "tulle"  # Docker would choose the addresses of containers elsewhere
    assert here.all() == [network]


@pytest.mark.parametrize("needed", [True, False])
async def test_prune_removes_no_part_of_the_shared_network_that_a_stopped_container_needs(
    engine: FakeEngine, needed: bool
) -> None:
    subnets = {"Driver": "tulle", "Config": [{"Subnet": "10.32.7.0/24", "IPRange": "10.32.7.0/25"}]}
    ident = engine.make("part", "10.32.7.0/24", IPAM=subnets)
    await engine.synchronize()
    engine.pruning = True
    engine.stopped = [ident] if needed else []
    await engine.request("DELETE", f"/networks/{ident}")
    await engine.synchronize()
    assert names(engine) == (["part"] if needed else [])


@pytest.mark.parametrize("is_shared", [True, False])
async def test_a_network_that_docker_cannot_store_is_created_later(
    engine: FakeEngine, is_shared: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    if is_shared:
        subnets = {"Driver": "tulle", "Config": [{"Subnet": "10.32.7.0/24", "IPRange": "10.32.7.0/25"}]}
        engine.stopped = [engine.make("shop", "10.32.7.0/24", IPAM=subnets)]
        await engine.synchronize()
        engine.pruning = True
        await engine.request("DELETE", f"/networks/{engine.stopped[0]}")
        engine.pruning = False
    else:
        engine.ours.networks.create(Network(name="shop", subnet="10.9.0.0/24"))
    engine.is_full = True
    await engine.synchronize()
    assert "no space left" in str(engine.problems())
    engine.is_full = False
    let_time_pass(monkeypatch)
    await engine.synchronize()
    assert (names(engine), engine.problems()) == (["shop"], [])


@pytest.mark.parametrize(
    ("settings", "named"),
    [
        ({"Internal": True}, "--internal"),
        ({"EnableIPv6": True}, "--ipv6"),
        ({"Labels": {"team": "red"}}, "--label"),
        ({"Options": {"tulle.mtu": "1200"}}, "tulle.mtu"),
        ({"Options": {"tulle.multicast": "false"}}, "tulle.multicast"),
        ({"Options": {"tulle.ipv6": "false"}}, "tulle.ipv6"),
        ({"IPAM": {"Driver": "default", "Config": [{"Subnet": "172.18.0.0/16"}]}}, "--subnet"),
    ],
)
@pytest.mark.parametrize("by_compose", [False, True])
async def test_a_setting_of_a_network_whose_name_exists_takes_effect_or_is_reported(
    engine: FakeEngine, settings: dict[str, Any], named: str, by_compose: bool
) -> None:
    labels = PROJECT if by_compose else {}
    existing = engine.ours.networks.create(Network(name="shop", subnet="10.9.0.0/24", labels=labels))
    use_elsewhere(engine, existing)
    engine.make("shop", "172.18.0.0/16", **{**settings, "Labels": {**labels, **settings.get("Labels", {})}})
    await engine.synchronize()
    latest = engine.ours.networks.channel.find("shop")
    assert latest is not None
    if by_compose:
        assert (latest.generation, latest.subnet, engine.problems()) == (1, "172.18.0.0/16", [])
        assert set(engine.ours.networks.channel.live) == {existing.id, latest.id}
    else:
        assert latest == existing
        problem = provoked(Code.DOCKER_NETWORK_REFUSED, engine.problems())
        assert f"with other settings ({named})" in problem
        assert "on all hosts and create it again" in problem


@pytest.mark.parametrize("by_compose", [False, True])
async def test_only_a_compose_file_takes_a_setting_back(
    engine: FakeEngine, by_compose: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    here = engine.ours.networks
    here.create(Network(name="shop", subnet="172.18.0.0/16", internal=True, labels=PROJECT))
    network = await engine.ours.publish(
        engine.make("shop", "172.18.0.0/16", Labels=PROJECT if by_compose else {})
    )
    assert network.internal != by_compose
    assert await engine.synchronize() == by_compose
    assert len(here.all()) == 1 + by_compose, "a container of the earlier definition may be restarting"
    monkeypatch.setattr(
        grace_period, "time", SimpleNamespace(monotonic=lambda: time.monotonic() + RESTART_TIME)
    )
    await engine.synchronize()
    assert here.all() == [network], "the earlier definition is removed when no host uses it"


@pytest.mark.parametrize("had_containers", [False, True])
async def test_a_network_that_others_use_returns_after_compose_down(
    engine: FakeEngine, had_containers: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Only after the pending removal is decided: until then, ``up`` must not rely on a copy."""
    use_elsewhere(
        engine, engine.ours.networks.create(Network(name="shop", subnet="10.9.0.0/24", labels=PROJECT))
    )
    await engine.synchronize()
    (ident,) = engine.there
    if had_containers:
        engine.ours.lifecycle.needs.add(engine.known.get(ident).network_id)
    await engine.request("DELETE", f"/networks/{ident}")
    await engine.synchronize()
    assert names(engine) == []
    monkeypatch.setattr(network_lifecycle, "time", SimpleNamespace(monotonic=lambda: float("inf")))
    await engine.synchronize()
    assert names(engine) == ["shop"]


async def test_a_new_network_is_replaced_even_if_the_one_before_had_containers(engine: FakeEngine) -> None:
    here = cast(Here, engine.ours.networks)
    here.in_use = {here.create(Network(name="shop", subnet="10.9.0.0/24", engine="another host")).id}
    ident = engine.make("shop", "10.9.0.0/24")
    await engine.ours.follow_creation(ident, Mock())
    assert [there["IPAM"]["Driver"] for there in engine.there.values()] == ["tulle"]


@pytest.mark.parametrize("name", ["shop", "blog"])
async def test_only_the_same_network_keeps_the_subnet_of_a_removed_one(engine: FakeEngine, name: str) -> None:
    ident = engine.make("shop", "172.18.0.0/16")
    shop = await engine.ours.publish(ident)
    use_elsewhere(engine, shop)
    await engine.request("DELETE", f"/networks/{ident}")
    assert engine.ours.networks.reusable == {shop.range}
    ident = engine.make(name, "172.18.0.0/16")
    network = await engine.ours.publish(ident)
    assert network.range.overlaps(shop.range) == (name == "shop")
    assert engine.ours.is_being_replaced(engine.known.get(ident)) == (name == "blog")
    assert not engine.ours.networks.reusable


async def test_a_network_keeps_the_ipv6_default_of_its_creation(engine: FakeEngine) -> None:
    here = engine.ours.networks
    old = here.create(Network(name="old", subnet="10.1.0.0/24", labels=PROJECT))
    here.ipv6_by_default = False
    assert await engine.ours.publish(engine.make("old", old.subnet, Labels=PROJECT)) == old
    cases: list[dict[str, Any]] = [{}, {"EnableIPv6": True}, {"Options": {"tulle.ipv6": "true"}}]
    for number, settings in enumerate(cases):
        network = await engine.ours.publish(engine.make(f"new{number}", f"10.2.{number}.0/24", **settings))
        assert network.ipv6 == bool(settings)


async def test_a_network_of_version_0_7_has_the_same_interface_names_on_all_hosts(engine: FakeEngine) -> None:
    here = engine.ours.networks
    old = here.create(Network(name="old", subnet="10.1.0.0/24"))
    new = here.create(Network(name="new", subnet="10.2.0.0/24"))
    await engine.synchronize()
    here.channel.hosts.known_peers({TWO})
    other = NetworkChannel(TWO)
    other.advertise("legacy names", None, [has_legacy_names(old.id)])
    for payload in other.hosts.encode_all("weave", NOW):
        here.channel.hosts.merge("weave", payload, TWO, False, NOW)
    for _ in range(2):  # the second time, the engine gets both networks again while the other host is down
        await engine.synchronize()
        assert {record.isolated: record.eth_names for record in engine.known.all()} == {
            old.id: False,
            new.id: True,
        }
        here.channel.hosts.peers_gone([TWO])
        engine.there.clear()
        for record in engine.known.all():
            engine.known.remove(record.ident)


@pytest.mark.parametrize("is_chosen", [False, True], ids=["by Docker", "by a user"])
async def test_a_scarce_subnet_of_docker_is_given_back(engine: FakeEngine, is_chosen: bool) -> None:
    for second in range(17, 32):
        engine.ours.networks.create(Network(name=f"old{second}", subnet=f"172.{second}.0.0/16"))
    chosen = {"IPAM": {"Driver": "default", "Config": [{"Subnet": "192.168.0.0/20"}]}}
    ident = engine.make("shop", "192.168.0.0/20", **(chosen if is_chosen else {}))
    network = await engine.ours.publish(ident)
    assert (network.subnet == "192.168.0.0/20") == is_chosen
    assert network.host_address == network.range[1]
    await engine.synchronize()
    (listed,) = (one for one in engine.there.values() if one["Name"] == "shop")
    assert listed["IPAM"]["Config"][0]["Subnet"] == network.subnet


@pytest.mark.parametrize("remedy", ["remove a network", "configure pools"])
async def test_old_networks_that_use_up_dockers_subnets_are_reported(engine: FakeEngine, remedy: str) -> None:
    here = engine.ours.networks
    old = [here.create(Network(name=f"old{index}", subnet=str(DOCKER[index]))) for index in range(1, 28)]
    await engine.synchronize()
    assert "27 of Docker's 31" in provoked_alone(Code.DOCKER_SUBNETS_EXHAUSTED, engine.problems())
    if remedy == "remove a network":
        here.remove(old[-1])
    else:
        engine.address_pools = [{"Base": "10.200.0.0/16", "Size": 24}]
    await engine.synchronize()
    assert engine.problems() == []


@pytest.mark.parametrize("other_host_is_first", [False, True])
async def test_prunes_on_two_hosts_spare_a_needed_network(
    engine: FakeEngine, other_host_is_first: bool
) -> None:
    """The other host has not heard of the container, or runs version 0.10."""
    ident = engine.make("shop", "172.18.0.0/16")
    network, other = await engine.ours.publish(ident), NetworkChannel(TWO)
    other.remove(other.create(network, NOW), NOW, pruned=True)
    (removal,) = other.encode_all("weave", NOW)
    engine.stopped, engine.pruning = [ident], True
    if other_host_is_first:
        engine.ours.networks.channel.merge("weave", removal, TWO, True, NOW)
    await engine.request("DELETE", f"/networks/{ident}")
    engine.ours.networks.channel.merge("weave", removal, TWO, True, NOW)
    await engine.synchronize()
    assert (names(engine), engine.ours.networks.all()) == (["shop"], [network])


async def test_a_network_is_not_created_again_while_docker_is_removing_it(engine: FakeEngine) -> None:
    ident = engine.make("shop", "172.18.0.0/16")
    await engine.ours.publish(ident)
    del engine.there[ident]
    assert await engine.synchronize()
    assert names(engine) == []


@pytest.mark.parametrize(("pool_size", "is_chosen"), [(None, True), (20, True), (24, False)])
async def test_a_subnet_outside_of_dockers_pools_is_chosen_even_with_a_gateway(
    engine: FakeEngine, pool_size: int | None, is_chosen: bool
) -> None:
    """Docker 29 lists a gateway for every subnet."""
    engine.address_pools = [{"Base": "10.78.0.0/16", "Size": pool_size}] if pool_size else None
    engine.ours.networks.create(Network(name="shop", subnet="10.78.1.0/24"))
    engine.make("shop", "10.78.2.0/24")
    await engine.synchronize()
    assert any("other settings (--subnet)" in str(problem) for problem in engine.problems()) == is_chosen


@pytest.mark.parametrize(("digest", "expected"), [("first", "fd00:1::/64"), ("second", "fd00:2::/64")])
async def test_a_compose_file_changes_the_ipv6_subnet(engine: FakeEngine, digest: str, expected: str) -> None:
    """If the file is unchanged, Docker has chosen the other subnet."""

    async def up(ipv6_subnet: str, labels: dict[str, str]) -> Network:
        ipam = {"Driver": "default", "Config": [{"Subnet": "10.9.0.0/24"}, {"Subnet": ipv6_subnet}]}
        ident = engine.make("shop", "10.9.0.0/24", EnableIPv6=True, IPAM=ipam, Labels=labels)
        return await engine.ours.publish(ident)

    await up("fd00:1::/64", PROJECT)
    network = await up("fd00:2::/64", {**PROJECT, "com.docker.compose.config-hash": digest})
    assert str(network.engine_ipv6_subnet) == expected


async def test_the_cluster_keeps_its_networks_when_a_host_leaves(engine: FakeEngine) -> None:
    network = engine.ours.networks.create(Network(name="shop", subnet="10.9.0.0/24"))
    await engine.synchronize()
    (ident,) = engine.there
    engine.is_leaving = True
    await engine.request("DELETE", f"/networks/{ident}")
    assert engine.ours.networks.all() == [network]


BLOG = Network(name="blog", subnet="172.18.0.0/16", engine="another host")


@pytest.mark.parametrize("is_chosen", [False, True], ids=["by Docker", "by a user"])
async def test_only_dockers_choice_yields_to_another_network(engine: FakeEngine, is_chosen: bool) -> None:
    chosen = {"IPAM": {"Driver": "default", "Config": [{"Subnet": BLOG.subnet}]}}
    engine.make("shop", BLOG.subnet, **(chosen if is_chosen else {}))
    engine.ours.networks.create(BLOG)
    await engine.synchronize()
    assert (subnets(engine)["shop"] == BLOG.subnet) == is_chosen


async def create_unconfirmed(engine: FakeEngine, name: str, subnet: str, **settings: Any) -> Network:
    cast(Here, engine.ours.networks).creation_lock.is_held.return_value = False
    await engine.ours.follow_creation(engine.make(name, subnet, **settings), Mock())
    (record,) = engine.known.all()
    assert record.own_ipam
    return await engine.ours.of(record)


async def test_an_unconfirmed_network_does_not_depend_on_its_host(engine: FakeEngine) -> None:
    cast(Here, engine.ours.networks).own_name = "another host"
    shop = await create_unconfirmed(engine, "shop", "172.18.0.0/16")
    assert await create_unconfirmed(new_engine(), "shop", "172.19.0.0/16") == shop
    assert not (await create_unconfirmed(new_engine(), "blog", "172.18.0.0/16")).range.overlaps(shop.range)


@pytest.mark.parametrize(("subnet", "own_ipam"), [("10.9.0.0/26", True), ("10.9.0.0/27", False)])
async def test_a_tiny_subnet_keeps_dockers_allocator(engine: FakeEngine, subnet: str, own_ipam: bool) -> None:
    cast(Here, engine.ours.networks).creation_lock.is_held.return_value = False
    await engine.ours.follow_creation(engine.make("shop", subnet), Mock())
    assert [(record.subnet_text, record.own_ipam) for record in engine.known.all()] == [(subnet, own_ipam)]


async def test_the_containers_of_networks_in_use_are_not_listed(engine: FakeEngine) -> None:
    here, lifecycle = cast(Here, engine.ours.networks), engine.ours.lifecycle
    engine.stopped = [engine.make("shop", "172.18.0.0/16"), engine.make("blog", "172.19.0.0/16")]
    shop, blog = [await engine.ours.publish(ident) for ident in engine.stopped]
    here.channel.advertise("web", shop, [uses_network(shop)])
    lifecycle.needs.add(shop.id)
    assert [list(each.networks) for each in await lifecycle.read_needs()] == [["blog"]]
    assert lifecycle.needs.needed == {shop.id, blog.id}


async def test_an_unconfirmed_network_stays_in_the_engines_pool(engine: FakeEngine) -> None:
    engine.address_pools = [{"Base": "100.80.0.0/16", "Size": 24}]
    shop = await create_unconfirmed(engine, "shop", "100.80.1.0/24")
    assert shop.range in IPv4Network("100.80.0.0/16").subnets(new_prefix=24)
    assert shop.subnet != "100.80.1.0/24"


async def test_an_unconfirmed_network_keeps_its_ephemeral_host(engine: FakeEngine) -> None:
    cast(Here, engine.ours.networks).is_ephemeral = True
    assert (await create_unconfirmed(engine, "job", "172.18.0.0/16")).engine == Here.own_name


async def test_a_compose_file_changes_a_network_without_confirmation(engine: FakeEngine) -> None:
    engine.ours.networks.create(Network(name="shop", subnet="10.9.0.0/24", labels=PROJECT))
    changed = await create_unconfirmed(engine, "shop", "172.18.0.0/16", Labels=PROJECT, Internal=True)
    assert (changed.generation, changed.internal) == (1, True)


@pytest.mark.parametrize(
    "changes", [{}, {"internal": True}, {"subnet": "10.9.0.0/24"}, {"options": {"com.docker.x": ""}}]
)
async def test_an_equal_network_returns_if_a_host_has_missed_its_removal(
    engine: FakeEngine, changes: dict[str, Any]
) -> None:
    former = msgspec.structs.replace(BLOG, **changes)
    for change in (engine.ours.networks.create, engine.ours.networks.remove):
        change(former)
        engine.ours.networks.unseen_removals.networks_changed()
    assert (await create_unconfirmed(engine, "blog", "172.19.0.0/16") == former) != bool(changes)


async def test_the_engine_gets_no_copy_while_a_user_creates_a_network(engine: FakeEngine) -> None:
    """Docker 24 and earlier would have two networks with one name, and start no container on either."""
    here, is_granted = cast(Here, engine.ours.networks), asyncio.Event()
    here.creation_lock.request = lambda _: is_granted.wait()
    ident = engine.make("blog", "172.19.0.0/16")
    unlisted = engine.there.pop(ident)
    creation = asyncio.create_task(engine.ours.follow_creation(ident, Mock()))
    await asyncio.sleep(0)
    here.create(BLOG)
    await engine.synchronize()
    assert names(engine) == []
    engine.there[ident] = unlisted
    is_granted.set()
    await creation
    assert subnets(engine) == {"blog": BLOG.subnet}


async def test_an_unused_duplicate_of_no_engine_is_removed(
    engine: FakeEngine, monkeypatch: pytest.MonkeyPatch
) -> None:
    here = engine.ours.networks
    winner = here.create(preferred(here.create(Network(name="shop", subnet="10.9.0.0/24"))))
    await engine.synchronize()
    let_time_pass(monkeypatch)
    await engine.synchronize()
    assert here.all() == [winner]


async def test_no_container_starts_in_the_subnet_that_a_new_network_gives_up(engine: FakeEngine) -> None:
    engine.ours.networks.create(Network(name="shop", subnet="10.9.0.0/24"))
    with pytest.raises(UserError, match="try again"):
        await engine.ours.of(engine.known.get(engine.make("shop", "172.18.0.0/16")))


async def test_no_first_container_starts_on_a_network_that_has_lost_its_name(engine: FakeEngine) -> None:
    """It would not reach the containers of other hosts until it is restarted."""
    here, ident = cast(Here, engine.ours.networks), engine.make("shop", "172.18.0.0/16")
    own = await engine.ours.publish(ident)
    here.create(preferred(own))
    with pytest.raises(UserError, match="try again"):
        await engine.ours.of(engine.known.get(ident))
    here.in_use = {own.id}
    assert await engine.ours.of(engine.known.get(ident)) == own


async def test_the_first_engine_keeps_its_copy_while_a_container_is_about_to_start(
    engine: FakeEngine, monkeypatch: pytest.MonkeyPatch
) -> None:
    ident = engine.make_by_api("shop", "172.18.0.0/16")
    await engine.synchronize()
    (shop,) = engine.ours.networks.all()
    engine.created = ["shop"]
    tell_from_elsewhere(engine, has_isolated_address(shop.id, shop.range[40]))
    assert await engine.synchronize()
    assert list(engine.there) == [ident]
    let_time_pass(monkeypatch)
    await engine.synchronize()
    assert [there["IPAM"]["Driver"] for there in engine.there.values()] == ["tulle"]


@pytest.mark.parametrize(("mode", "is_kept"), [("0shop", True), ("0s", True), ("shop", False), ("", False)])
async def test_the_first_engine_keeps_a_copy_whose_id_a_container_needs(
    engine: FakeEngine, mode: str, is_kept: bool
) -> None:
    """Docker cannot change the network mode, so that container would never start again."""
    ident = engine.make_by_api("shop", "172.18.0.0/16")
    await engine.synchronize()
    (shop,) = engine.ours.networks.all()
    engine.stopped, engine.network_mode = [ident], mode
    tell_from_elsewhere(engine, has_isolated_address(shop.id, shop.range[40]))
    assert not await engine.synchronize()
    (record,) = engine.known.all()
    assert record.own_ipam is not is_kept
    assert not engine.ours.is_being_replaced(record)
    engine.stopped = []
    await engine.synchronize()
    assert [record.own_ipam for record in engine.known.all()] == [True]


@pytest.mark.parametrize("pruning", [False, True])
async def test_a_used_network_returns_after_a_removal_on_a_full_disk(
    engine: FakeEngine, pruning: bool
) -> None:
    ident = engine.make("shop", "172.18.0.0/16")
    shop = await engine.ours.publish(ident)
    tell_from_elsewhere(engine, uses_network(shop))
    engine.pruning = pruning
    with patch.object(Records, "save_soon", side_effect=StorageError("the disk is full")):
        await engine.request("DELETE", f"/networks/{ident}")
    await engine.synchronize()
    assert names(engine) == ["shop"]


async def test_a_network_that_is_pruned_elsewhere_stays_for_a_new_container(engine: FakeEngine) -> None:
    ident = engine.make("shop", "172.18.0.0/16")
    shop = await engine.ours.publish(ident)
    engine.created = ["shop"]
    engine.ours.networks.remove(shop, pruned=True)
    for _ in range(2):
        await engine.synchronize()
    assert (list(engine.there), engine.ours.networks.all()) == ([ident], [shop])


async def compose_project_on_two_hosts(engine: FakeEngine) -> tuple[str, Network]:
    """Its Docker ID here, and its network. The other host's containers are stopped."""
    ident = engine.make("shop", "172.18.0.0/16", Labels=PROJECT)
    shop = await engine.ours.publish(ident)
    engine.ours.lifecycle.needs.add(shop.id)
    tell_from_elsewhere(engine, has_containers_on(shop.id))
    return ident, shop


@pytest.mark.parametrize("is_down_elsewhere", [False, True])
async def test_a_network_outlasts_compose_down_while_another_host_has_stopped_containers(
    engine: FakeEngine, is_down_elsewhere: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    ident, shop = await compose_project_on_two_hosts(engine)
    await engine.request("DELETE", f"/networks/{ident}")
    await engine.synchronize()
    assert (names(engine), engine.ours.networks.all()) == ([], [shop])
    if is_down_elsewhere:  # at the same moment, so that host has kept the network too
        tell_from_elsewhere(engine)
    let_time_pass(monkeypatch)
    await engine.synchronize()
    assert (names(engine), engine.ours.networks.all()) == (
        ([], []) if is_down_elsewhere else (["shop"], [shop])
    )


async def test_a_host_can_restore_a_network_whose_need_has_crossed_compose_down(engine: FakeEngine) -> None:
    ident = engine.make("shop", "172.18.0.0/16", Labels=PROJECT)
    shop = await engine.ours.publish(ident)
    await engine.request("DELETE", f"/networks/{ident}")
    assert engine.ours.networks.all() == []
    engine.ours.networks.restore(shop.id)
    assert engine.ours.networks.all() == [shop]


@pytest.mark.parametrize("command", ["up with a changed file", "up with the same file", "network rm"])
async def test_compose_may_replace_a_network_while_it_does_so_on_another_host(
    engine: FakeEngine, command: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """It stops the containers first. If the network were removed, the other engine would lose it too soon."""
    ident, shop = await compose_project_on_two_hosts(engine)
    engine.stopped, engine.labels = [ident], PROJECT
    await engine.request("DELETE", f"/networks/{ident}")
    assert await engine.synchronize()
    assert (names(engine), engine.ours.networks.all()) == ([], [shop])
    if command != "network rm":
        is_changed = command == "up with a changed file"
        network = await engine.ours.publish(
            engine.make("shop", shop.subnet, Labels=PROJECT, Internal=is_changed)
        )
        assert network.generation == is_changed
    let_time_pass(monkeypatch)
    await engine.synchronize()
    assert (shop in engine.ours.networks.all()) == (command != "network rm")


@pytest.mark.parametrize("runs_elsewhere", [False, True])
async def test_another_version_of_compose_replaces_only_a_network_without_running_containers(
    engine: FakeEngine, runs_elsewhere: bool
) -> None:
    ident, shop = await compose_project_on_two_hosts(engine)
    if runs_elsewhere:
        tell_from_elsewhere(engine, uses_network(shop))
    engine.stopped, engine.labels = [ident], PROJECT
    await engine.request("DELETE", f"/networks/{ident}")
    labels = {**PROJECT, "com.docker.compose.config-hash": "second", "com.docker.compose.version": "6"}
    network = await engine.ours.publish(engine.make("shop", shop.subnet, Labels=labels))
    assert (network == shop) == runs_elsewhere


async def test_any_change_in_a_compose_file_reaches_the_other_hosts(engine: FakeEngine) -> None:
    shop = engine.ours.networks.create(Network(name="shop", subnet="172.18.0.0/16", labels=PROJECT))
    labels = {**PROJECT, "com.docker.compose.config-hash": "second"}
    changed = await engine.ours.publish(engine.make("shop", shop.subnet, Labels=labels, Attachable=True))
    assert engine.ours.networks.channel.find("shop") == changed
    assert creation_request(changed, "shop", "tulle", host_has_ipv6=False)["Attachable"]


async def test_a_copy_stays_attachable_if_a_user_has_created_it_so(engine: FakeEngine) -> None:
    """Otherwise Ansible would disconnect its containers at each run."""
    shop = engine.ours.networks.create(Network(name="shop", subnet="10.9.0.0/24"))
    engine.make("shop", "172.18.0.0/16", Attachable=True)
    await engine.synchronize()
    ((_, there),) = engine.there.items()
    assert (there["Attachable"], subnets(engine)) == (True, {"shop": shop.subnet})


async def remove_copy_without_containers(engine: FakeEngine) -> Network:
    """A user removes a Compose network here, whose only containers are stopped on another host."""
    shop = engine.ours.networks.create(Network(name="shop", subnet="10.9.0.0/24", labels=PROJECT))
    tell_from_elsewhere(engine, has_containers_on(shop.id))
    await engine.synchronize()
    await engine.request("DELETE", f"/networks/{next(iter(engine.there))}")
    return shop


async def test_down_on_a_host_without_containers_keeps_the_network_of_stopped_containers(
    engine: FakeEngine, monkeypatch: pytest.MonkeyPatch
) -> None:
    shop = await remove_copy_without_containers(engine)
    await engine.synchronize()
    assert (names(engine), engine.ours.networks.all()) == ([], [shop]), "it may be `up` on both hosts"
    let_time_pass(monkeypatch)
    await engine.synchronize()
    assert (names(engine), engine.ours.networks.all()) == (["shop"], [shop])


async def test_a_host_without_containers_can_replace_the_network_of_stopped_containers(
    engine: FakeEngine,
) -> None:
    shop = await remove_copy_without_containers(engine)
    created = await engine.ours.publish(engine.make("shop", "172.19.0.0/16", Internal=True))
    assert (created.internal, created.generation) == (True, shop.generation + 1)


async def test_up_directly_after_down_has_the_network_on_a_host_without_containers(
    engine: FakeEngine, monkeypatch: pytest.MonkeyPatch
) -> None:
    shop = await remove_copy_without_containers(engine)
    engine.make("shop", "172.18.0.0/16", Labels=PROJECT)
    await engine.synchronize()
    assert subnets(engine) == {"shop": shop.subnet}
    let_time_pass(monkeypatch)
    await engine.synchronize()
    assert engine.ours.networks.all() == [shop]


async def test_a_compose_network_that_no_other_host_needs_is_removed_immediately(engine: FakeEngine) -> None:
    ident = engine.make("shop", "172.18.0.0/16", Labels=PROJECT)
    await engine.ours.publish(ident)
    engine.stopped, engine.labels = [ident], PROJECT
    await engine.request("DELETE", f"/networks/{ident}")
    assert engine.ours.networks.all() == []


@pytest.mark.parametrize("ran_elsewhere", [False, True])
async def test_network_create_replaces_a_compose_network_only_if_network_rm_has_applied(
    engine: FakeEngine, ran_elsewhere: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Otherwise a command that only brings the network back to this engine would end its isolation."""
    labels = PROJECT if ran_elsewhere else {"com.docker.compose.project": "shop"}  # as docker-compose 1
    ident = engine.make("shop", "172.18.0.0/16", Labels=labels, Internal=True)
    shop = await engine.ours.publish(ident)
    tell_from_elsewhere(engine, uses_network(shop) if ran_elsewhere else has_containers_on(shop.id))
    engine.stopped, engine.labels = [ident], PROJECT
    await engine.request("DELETE", f"/networks/{ident}")
    if ran_elsewhere:
        let_time_pass(monkeypatch)
        await engine.synchronize()
        tell_from_elsewhere(engine, has_containers_on(shop.id))
    created = await engine.ours.publish(engine.make("shop", "172.19.0.0/16"))
    assert (created == shop, created.internal) == (ran_elsewhere, ran_elsewhere)


@pytest.mark.parametrize("refused", ["tulle", "blog"])
async def test_a_refused_network_backs_off_alone(
    engine: FakeEngine, refused: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    clock, request, attempts = Mock(return_value=0.0), engine.request, list[float]()
    monkeypatch.setattr(network_status, "time", SimpleNamespace(monotonic=clock))

    async def refusing(method: str, path: str, body: Any = None, **_: Any) -> bytes:
        if body and body["Name"] == refused:
            attempts.append(clock())
            raise EngineRefused("it conflicts", 409)
        return await request(method, path, body and {"EnableIPv6": False, "Attachable": False, **body})

    monkeypatch.setattr(engine, "request", refusing)
    engine.ours.networks.create(BLOG)
    engine.ours.networks.create(Network(name="shop", subnet="10.9.0.0/24"))
    for second in range(0, 30, 2):
        clock.return_value = second
        await engine.reconciler.reconcile(IPv4Network("10.32.0.0/12"))
        assert set(names(engine)) == {"tulle", "blog", "shop"} - {refused}
        assert f"{refused}: it conflicts" in provoked_alone(Code.DOCKER_NETWORK_REFUSED, engine.problems())
    assert attempts == [0, 2, 6, 14, 24]


async def test_a_replacement_does_not_wait_for_a_slow_list(
    engine: FakeEngine, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A swarm manager without quorum lists slowly. The list then has the network that was replaced."""
    cast(Here, engine.ours.networks).creation_lock.is_held.return_value = False
    request, is_listed, may_respond = engine.request, asyncio.Event(), asyncio.Event()

    async def slow(method: str, path: str, **more: Any) -> bytes:
        response = await request(method, path, **more)
        if path == "/networks":
            is_listed.set()
            await may_respond.wait()
        return response

    monkeypatch.setattr(engine, "request", slow)
    ident = engine.make("shop", "172.18.0.0/16")
    engine.there["own"] = {"Id": "own", "Name": "bridge"}  # so that the replacement gets another ID
    listing = asyncio.create_task(engine.synchronize())
    await is_listed.wait()
    await asyncio.wait_for(engine.ours.follow_creation(ident, Mock()), 30)
    may_respond.set()
    await listing
    assert (names(engine), engine.problems()) == (["bridge", "shop"], [])
    assert [record.own_ipam for record in engine.known.all()] == [True]


@pytest.mark.parametrize(
    ("path", "delays"),
    [("/networks/0shop", [40, 0]), ("/networks/0shop", [9, 9]), ("/info", [20])],
    ids=["the swarm is asked for an unknown network", "the engine is overloaded", "the swarm delays info"],
)
async def test_a_slow_engine_gets_its_replacement(
    engine: FakeEngine, monkeypatch: pytest.MonkeyPatch, path: str, delays: list[int]
) -> None:
    cast(Here, engine.ours.networks).creation_lock.is_held.return_value = False
    request, seconds = engine.request, iter(delays)

    async def slow(method: str, requested: str, timeout: float = TIMEOUT, **more: Any) -> bytes:
        if (method, requested) == ("GET", path) and next(seconds) > timeout:
            raise EngineUnreachable(engine.socket, "no answer in time", Kind.SILENT)
        return await request(method, requested, **more)

    monkeypatch.setattr(engine, "request", slow)
    await engine.ours.follow_creation(engine.make("shop", "172.18.0.0/16"), Mock())
    assert [record.own_ipam for record in engine.known.all()] == [True]


async def test_the_first_container_does_not_wait_for_info_again(engine: FakeEngine) -> None:
    ident = engine.make("shop", "10.9.0.0/24")
    await engine.ours.publisher.read_engine_info(ident)
    with patch.object(engine, "request", wraps=engine.request) as request:
        assert (await engine.ours.of(engine.known.get(ident))).name == "shop"
    assert [call.args for call in request.call_args_list] == [("GET", f"/networks/{ident}")]


async def test_a_duplicate_default_network_that_docker_keeps_is_a_problem(
    engine: FakeEngine, monkeypatch: pytest.MonkeyPatch
) -> None:
    ipam = {"Driver": "tulle", "Config": [{"Subnet": str(WHOLE)}]}
    _, used = (engine.make("tulle", str(WHOLE), IPAM=ipam) for _ in range(2))
    engine.known.joined.add(used)
    engine.busy = 2
    await engine.reconciler.reconcile(WHOLE)
    let_time_pass(monkeypatch)
    await engine.reconciler.reconcile(WHOLE)
    assert "two networks called tulle" in provoked_alone(Code.DOCKER_NETWORK_REFUSED, engine.problems())
    engine.reconciler.status.retry_now()
    await engine.reconciler.reconcile(WHOLE)
    assert (list(engine.there), engine.problems()) == ([used], [])


async def test_a_bridge_whose_subnet_has_host_bits_does_not_break_the_status(engine: FakeEngine) -> None:
    engine.ours.networks.create(Network(name="shop", subnet="10.9.0.0/24"))
    engine.there["own"] = {"Id": "own", "Name": "shop", "IPAM": {"Config": [{"Subnet": "10.9.0.1/24"}]}}
    for _ in range(2):
        await engine.synchronize()
    assert "the same addresses" in provoked_alone(Code.NETWORK_RENAMED, engine.problems())
