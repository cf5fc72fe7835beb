"""Attach and detach are atomic, and reconciliation recovers what was lost."""

import asyncio
import runpy
from dataclasses import replace
from ipaddress import IPv4Address, IPv4Interface, IPv4Network
from pathlib import Path
from typing import Any, cast
from unittest.mock import Mock

import pytest

from core.containers.containers_rig import BOX, FIRST, Rig, rig
from tulle.core.containers import takeover
from tulle.core.containers.renumbering import renumber
from tulle.errors import StorageError, UserError
from tulle.host.containers.veth import Wiring
from tulle.networks.address_arguments import AutoAddress, ManualAddress
from tulle.networks.container_reference import EXTERNAL
from tulle.networks.endpoints import PODMAN, Endpoint, Endpoints
from tulle.networks.network import SHARED, Network

__all__ = ["rig"]  # fixtures


async def test_attach_gives_an_address_an_interface_and_a_name(rig: Rig) -> None:
    assert await rig.attach() == [FIRST]
    assert rig.veths.there[BOX].addresses == (FIRST,)
    assert rig.names.known[BOX] == {("box", FIRST.ip)}
    assert BOX in rig.files.written


async def test_a_repeated_attach_adds_no_default_name_to_a_container_with_a_name(rig: Rig) -> None:
    await rig.attach(hostname="web")
    await rig.attach()
    assert rig.names.known[BOX] == {("web", FIRST.ip)}


async def test_attach_may_be_repeated_and_added_to(rig: Rig) -> None:
    await rig.attach()
    assert await rig.attach() == [FIRST]
    manual = IPv4Interface("10.9.0.1/24")
    assert await rig.attach(ManualAddress(manual), AutoAddress(None)) == [manual, FIRST]
    assert rig.veths.there[BOX].addresses == (FIRST, manual)


async def test_attach_registers_the_requested_name_or_none(rig: Rig) -> None:
    await rig.attach(hostname="web")
    assert rig.names.known[BOX] == {("web", FIRST.ip)}
    rig.alive.add("netns:other")
    await rig.attach(ident="netns:other", without_dns=True, no_multicast_route=True)
    assert "netns:other" not in rig.names.holders()
    assert rig.veths.routes == [True, False]


async def test_the_default_name_follows_a_rename_in_the_engine(rig: Rig) -> None:
    await rig.attach(names=("web",), engine=PODMAN)
    rig.names.add_derived(BOX, "alias", [FIRST.ip])
    await rig.containers.rename(BOX, "web", "shop")
    assert rig.names.known[BOX] == {("shop", FIRST.ip), ("alias", FIRST.ip)}
    assert rig.veths.there[BOX].container.name == "shop"
    await rig.containers.rename(BOX, "shop", "web")
    assert rig.names.known[BOX] == {("web", FIRST.ip), ("alias", FIRST.ip)}


async def test_detach_all_removes_every_container_and_its_addresses(rig: Rig) -> None:
    rig.alive.add("netns:other")
    await rig.attach(AutoAddress(None), ManualAddress(IPv4Interface("10.9.0.1/24")))
    await rig.attach(ident="netns:other")
    await rig.containers.detach_all()
    assert rig.is_clean()


@pytest.mark.parametrize("where", ["addresses", "veths", "names"])
async def test_an_attach_that_cannot_be_completed_leaves_no_address(rig: Rig, where: str) -> None:
    getattr(rig, where).refusal = UserError("no", 409)
    with pytest.raises(UserError, match="no"):
        await rig.attach(hostname="web")
    assert rig.addresses.held() == {}
    assert rig.names.holders() == []


async def test_a_failed_attach_to_an_isolated_network_leaves_no_interface(rig: Rig) -> None:
    """Its address is free again, and another container would get it."""
    networks, shop = cast(Any, rig.containers.networks), Network(name="shop", subnet="10.40.0.0/16")
    networks.addresses.allocate = lambda _, ident: rig.addresses.obtain(ident, AutoAddress())
    networks.get.return_value = networks.with_id.return_value = shop
    rig.names.refusal = UserError("x.example.com is not under the domain")
    with pytest.raises(UserError, match="not under the domain"):
        await rig.attach(network="shop", hostname="x.example.com")
    assert rig.is_clean()


async def test_a_name_that_the_disk_refuses_undoes_the_interface_too(rig: Rig) -> None:
    rig.disk_error = StorageError("disk full")
    with pytest.raises(StorageError):
        await rig.attach()
    assert rig.is_clean()


async def test_a_repeated_detach_fails_as_long_as_the_disk_does(rig: Rig) -> None:
    await rig.attach()
    rig.disk_error = StorageError("disk full")
    for _ in range(2):
        with pytest.raises(StorageError):
            await rig.detach()
    rig.disk_error = None
    assert await rig.detach() == []


async def test_an_attach_that_fails_leaves_the_earlier_state(rig: Rig) -> None:
    await rig.attach()
    rig.veths.refusal = UserError("no")
    with pytest.raises(UserError):
        await rig.attach(AutoAddress(IPv4Network("10.40.7.0/24")), hostname="other")
    assert rig.veths.there[BOX].addresses == (FIRST,)
    assert rig.addresses.held() == {BOX: [FIRST]}
    assert rig.names.known[BOX] == {("box", FIRST.ip)}


async def test_a_cancelled_attach_leaves_nothing(rig: Rig) -> None:
    rig.addresses.wait = asyncio.Event()
    attach = asyncio.ensure_future(rig.attach())
    await asyncio.sleep(0)
    attach.cancel()
    with pytest.raises(asyncio.CancelledError):
        await attach
    assert rig.is_clean()


async def test_two_attaches_of_one_container_wait_for_each_other(rig: Rig) -> None:
    rig.addresses.wait = asyncio.Event()
    both = [asyncio.ensure_future(rig.attach()) for _ in range(2)]
    await asyncio.sleep(0)
    rig.addresses.wait.set()
    assert await asyncio.gather(*both) == [[FIRST], [FIRST]]


async def test_a_container_that_is_not_there_is_refused(rig: Rig) -> None:
    with pytest.raises(UserError, match="is not there"):
        await rig.attach(ident="netns:nobody")
    with pytest.raises(UserError, match="netns:nobody is not attached and does not exist"):
        await rig.detach(ident="netns:nobody")


async def test_detach_removes_the_given_address_and_with_the_last_one_everything(rig: Rig) -> None:
    manual = IPv4Interface("10.9.0.1/24")
    await rig.attach(AutoAddress(None), ManualAddress(manual))
    assert await rig.detach(ManualAddress(manual)) == [manual]
    assert rig.names.known[BOX] == {("box", FIRST.ip)}
    assert await rig.detach() == [FIRST]
    assert rig.is_clean()
    assert await rig.detach() == []


async def test_a_detach_that_has_begun_is_completed(rig: Rig) -> None:
    await rig.attach()
    detach = asyncio.ensure_future(rig.detach())
    while rig.veths.there:  # noqa: ASYNC110
        await asyncio.sleep(0)
    detach.cancel()
    await asyncio.wait({detach})
    assert rig.is_clean()


async def test_detach_frees_what_a_dead_container_held(rig: Rig) -> None:
    rig.addresses.holding[BOX] = [FIRST]
    rig.alive.clear()
    assert await rig.detach() == [FIRST]
    assert rig.is_clean()


async def test_a_container_that_dies_is_forgotten(rig: Rig) -> None:
    await rig.attach()
    rig.alive.clear()
    await rig.gone(rig.veths.there[BOX])
    assert rig.is_clean()


async def test_a_removed_interface_returns_with_its_addresses(rig: Rig) -> None:
    await rig.attach()
    before = rig.veths.there.pop(BOX)
    rig.veths.lose_interface(before)
    await takeover.compare_addresses(rig.containers)
    assert rig.addresses.held() == {BOX: [FIRST]}
    (removed,) = await rig.containers.differences(True)
    assert str(removed) == "the interface tulle0 of netns:box was removed"
    await removed.restore()
    assert rig.veths.there[BOX].addresses == (FIRST,)
    rig.alive.clear()
    rig.veths.lose_interface(rig.veths.there.pop(BOX))
    assert await rig.containers.differences(True) == []
    assert rig.is_clean()


async def test_a_container_without_its_interface_leaves_its_networks_when_it_is_detached(rig: Rig) -> None:
    """Otherwise they could not be removed."""
    await rig.attach()
    before = rig.veths.there.pop(BOX)
    rig.veths.lose_interface(before)
    await rig.detach()
    assert rig.veths.endpoints.at(before.veth) is None
    assert rig.is_clean()


async def test_the_record_is_part_of_the_write_that_a_name_begins(
    rig: Rig, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A second write would make each container wait twice for the disk."""
    records: list[int] = []
    monkeypatch.setattr(
        rig.names, "add_derived", lambda *_: records.append(len(rig.containers.attachments.of(BOX)))
    )
    await rig.attach()
    assert records == [1]


async def test_a_start_adopts_attached_containers_and_forgets_the_others(rig: Rig) -> None:
    rig.veths.add(BOX, "10.40.0.9/16")
    rig.addresses.holding["netns:dead"] = [FIRST]
    rig.names.add_derived("netns:named", "x", [FIRST.ip])
    rig.addresses.holding["api-user"] = [IPv4Interface("10.40.0.3/16")]
    await takeover.take_over(rig.containers)
    assert rig.addresses.claimed == [(BOX, IPv4Interface("10.40.0.9/16"))]
    assert set(rig.addresses.held()) == {"api-user"}
    assert rig.names.holders() == []
    assert rig.files.updated == [BOX]


async def test_only_exited_containers_lose_their_names_before_the_takeover(rig: Rig) -> None:
    rig.alive |= {"netns:dead", "netns:unplugged"}
    for ident in sorted(rig.alive):
        await rig.attach(ident=ident)
    rig.alive.remove("netns:dead")
    survivors = [rig.veths.there[BOX], rig.veths.add("", "10.40.0.8/16")]
    rig.veths.endpoints = Endpoints()
    rig.containers.endpoints = rig.veths.endpoints
    for holder, address in (
        ("docker:runs", "10.40.0.8"),
        ("docker:dead", "10.40.0.9"),
        (EXTERNAL, "10.9.0.1"),
    ):
        rig.names.add_derived(holder, "web", [IPv4Address(address)])
    await takeover.remove_exited(rig.containers, survivors)
    assert set(rig.names.holders()) == {BOX, "netns:unplugged", "docker:runs", EXTERNAL}


async def test_a_start_without_state_adopts_the_addresses_on_all_networks(rig: Rig) -> None:
    shop = Wiring(Network(name="shop", subnet="10.9.0.0/24"))
    shared = rig.veths.add(BOX, "10.40.0.9/16")
    isolated = rig.veths.add(BOX, "10.9.0.130/24", veth="tlshop", wiring=shop)
    await takeover.take_over(rig.containers)
    assert rig.addresses.claimed == [(BOX, *one.addresses) for one in (shared, isolated)]


async def test_a_start_without_state_waits_until_other_hosts_tell_of_a_network(rig: Rig) -> None:
    shared = rig.veths.add(BOX, "10.40.0.9/16")
    forgotten = rig.veths.add(BOX, "10.9.0.130/24", veth="tlshop", wiring=Wiring(mac="76:6e:00:05:00:82"))
    networks, shop = cast(Any, rig.containers.networks), Network(name="shop", subnet="10.9.0.0/24")
    networks.network_behind.return_value = SHARED  # the network is not known yet
    await takeover.take_over(rig.containers)
    assert rig.addresses.claimed == [(BOX, *shared.addresses)]
    await takeover.networks_changed(rig.containers)  # others told only of another network
    networks.network_behind.return_value = shop
    for _ in range(2):
        await takeover.networks_changed(rig.containers)
        assert rig.addresses.claimed == [(BOX, *one.addresses) for one in (shared, forgotten)]
    found = rig.veths.endpoints.at("tlshop")
    assert found == replace(forgotten, network=shop)
    networks.guard.protect.assert_called_once_with(found)


async def test_containers_that_were_attached_without_names_get_theirs(rig: Rig) -> None:
    rig.veths.add(BOX, "10.40.0.9/16")
    await takeover.take_over(rig.containers)
    assert rig.names.holders() == []
    await takeover.take_over(rig.containers, names_were_off=True)
    assert rig.names.known[BOX] == {("box", IPv4Address("10.40.0.9"))}


async def test_an_address_that_a_container_added_is_not_claimed_for_it(rig: Rig) -> None:
    """Keepalived does so with one that moves between containers."""
    await rig.attach()
    rig.veths.add(BOX, str(FIRST), "10.40.0.200/32")
    await takeover.take_over(rig.containers)
    assert rig.addresses.claimed == []
    assert rig.veths.there[BOX].addresses == (FIRST,)


async def test_reconcile_leaves_a_running_attach_alone(rig: Rig) -> None:
    rig.addresses.wait = asyncio.Event()
    attach = asyncio.ensure_future(rig.attach())
    await asyncio.sleep(0)
    rig.addresses.holding[BOX] = [IPv4Interface((IPv4Address("10.40.0.50"), 16))]
    await takeover.compare_addresses(rig.containers)
    assert BOX in rig.addresses.held()
    rig.addresses.wait.set()
    await attach


async def test_the_files_of_attached_containers_go_with_the_network(rig: Rig) -> None:
    await rig.attach()
    rig.containers.remove_files()
    assert rig.files.written == {}


async def test_attaching_or_detaching_one_container_inspects_no_other(
    rig: Rig, monkeypatch: pytest.MonkeyPatch
) -> None:
    """With a thousand containers each attach would take longer."""

    def fail(*_: object) -> None:
        raise AssertionError("everything was listed")

    monkeypatch.setattr(Endpoints, "__iter__", fail)
    monkeypatch.setattr(rig.addresses, "held", fail)
    assert await rig.attach() == [FIRST]
    assert await rig.detach() == [FIRST]


async def test_mac_addresses_that_cannot_be_changed_yet_are_tried_again(
    rig: Rig, monkeypatch: pytest.MonkeyPatch
) -> None:
    """An engine may not have moved the interfaces into their containers yet."""
    changed: list[str] = []

    async def change_mac(endpoint: Endpoint, mac: str) -> None:
        if len(changed) < 2:
            changed.append("")
            raise OSError("its interface is not in the container")
        changed.append(endpoint.veth)

    monkeypatch.setattr(rig.veths, "change_mac", change_mac, raising=False)
    cast(Mock, rig.containers.networks).outdated_mac = lambda _endpoint: "76:6e:00:02:00:01"
    for ident in (BOX, "netns:other"):
        rig.veths.add(ident, "10.9.0.1/24")
    await renumber(rig.containers, rig.containers.endpoints)
    await renumber(rig.containers, rig.containers.endpoints)
    assert sorted(changed) == ["", "", "tlnetns:box", "tlnetns:other"]


async def test_the_example_of_another_engine(rig: Rig) -> None:
    """Of docs/dev/architecture.md."""
    example = runpy.run_path(str(Path(__file__).parents[4] / "docs" / "examples" / "another_engine.py"))
    boxes = example["Boxes"](rig.containers)
    rig.alive.add("netns:box-1234")
    assert await boxes.started("/run/netns/box-1234", "web") == [str(FIRST)]
    (endpoint,) = rig.containers.endpoints
    assert endpoint.engine == example["BOXES"]
    assert rig.names.known[endpoint.container.id] == {("web", FIRST.ip)}
    await boxes.ended("/run/netns/box-1234")
    assert rig.is_clean()
