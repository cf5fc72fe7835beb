"""An address that the host still has is given to nobody else, whatever fails."""

import asyncio
from ipaddress import IPv4Interface
from random import Random
from typing import Any, cast

import pytest

from core.fakes import FakeAddresses, FakeNames
from tulle.core.containers.expose import Exposures
from tulle.core.requests import ExposeRequest
from tulle.errors import UserError
from tulle.host.firewall.ruleset import Exposed
from tulle.networks.address_arguments import AutoAddress, ManualAddress
from tulle.networks.container_reference import EXPOSED_HOST

SECOND = IPv4Interface("10.41.0.2/16")


class Bridge:
    """Adds addresses, then configures the firewall, which may fail or take its time."""

    def __init__(self) -> None:
        self.there: list[IPv4Interface] = []
        self.refused: IPv4Interface | None = None
        self.firewall = asyncio.Event()
        self.firewall.set()
        self.stuck = False
        self.settings: dict[IPv4Interface, tuple[bool, bool]] = {}

    async def exposed(self) -> list[Exposed]:
        return [Exposed(one, *self.settings[one]) for one in self.there]

    async def expose(self, address: IPv4Interface, masquerade: bool, forward: bool) -> None:
        self.settings[address] = masquerade, forward
        if address not in self.there:
            self.there.append(address)
        await self.firewall.wait()
        if address == self.refused:
            raise UserError("no files")

    async def hide(self, address: IPv4Interface) -> bool:
        await self.firewall.wait()
        if self.stuck:
            raise UserError("no files")
        self.there.remove(address)
        return True


class Rig:
    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.bridge, self.addresses, self.names = Bridge(), FakeAddresses(), FakeNames()
        self.exposures = Exposures(
            cast(Any, self.addresses),
            cast(Any, self.names),
            cast(Any, self.bridge),
            lambda: (),
            lambda _: None,
        )

        async def fine(_: IPv4Interface) -> None:
            return

        monkeypatch.setattr(self.exposures, "_check_usable", fine)

    def agree(self) -> bool:
        return list(self.addresses.held().get(EXPOSED_HOST, ())) == self.bridge.there


@pytest.mark.parametrize("stuck", [False, True])
async def test_a_failure_leaves_no_address_that_others_could_get(
    monkeypatch: pytest.MonkeyPatch, stuck: bool
) -> None:
    rig = Rig(monkeypatch)
    rig.bridge.refused, rig.bridge.stuck = SECOND, stuck
    with pytest.raises(UserError):
        await rig.exposures.expose(ExposeRequest((AutoAddress(), ManualAddress(SECOND))))
    assert rig.agree()
    assert bool(rig.bridge.there) is stuck


async def test_a_cancelled_expose_leaves_no_address(monkeypatch: pytest.MonkeyPatch) -> None:
    rig = Rig(monkeypatch)
    rig.bridge.firewall.clear()
    exposing = asyncio.ensure_future(rig.exposures.expose(ExposeRequest()))
    while not rig.bridge.there:  # noqa: ASYNC110
        await asyncio.sleep(0)
    exposing.cancel()
    await asyncio.sleep(0)
    rig.bridge.firewall.set()
    with pytest.raises(asyncio.CancelledError):
        await exposing
    assert (rig.bridge.there, rig.agree()) == ([], True)


async def test_the_address_is_announced_to_other_hosts(monkeypatch: pytest.MonkeyPatch) -> None:
    rig = Rig(monkeypatch)
    await rig.exposures.expose(ExposeRequest())
    assert rig.addresses.told == [EXPOSED_HOST]


async def test_concurrent_expose_and_hide_stay_consistent(monkeypatch: pytest.MonkeyPatch) -> None:
    rig = Rig(monkeypatch)
    await rig.exposures.expose(ExposeRequest())
    hiding = rig.exposures.hide(())
    await asyncio.gather(rig.exposures.expose(ExposeRequest()), hiding, return_exceptions=True)
    assert rig.agree()


async def test_a_cancelled_request_releases_only_its_own_address(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    rig = Rig(monkeypatch)
    rig.addresses.wait = asyncio.Event()  # the host that owns it hangs
    waiting = asyncio.ensure_future(rig.exposures.expose(ExposeRequest((ManualAddress(SECOND),))))
    await asyncio.sleep(0)
    rig.addresses.wait = None
    (kept,) = await rig.exposures.expose(ExposeRequest())
    waiting.cancel()
    await asyncio.wait({waiting})
    assert rig.bridge.there == [kept]
    assert rig.agree()


async def test_of_two_commands_that_hide_an_address_only_one_has_it(monkeypatch: pytest.MonkeyPatch) -> None:
    rig = Rig(monkeypatch)
    exposed = await rig.exposures.expose(ExposeRequest())
    assert await asyncio.gather(rig.exposures.hide(()), rig.exposures.hide(())) == [exposed, []]
    assert rig.agree()


async def test_a_cancelled_request_leaves_the_address_that_another_one_gets(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    rig = Rig(monkeypatch)
    rig.bridge.firewall.clear()
    first, second = (asyncio.ensure_future(rig.exposures.expose(ExposeRequest())) for _ in range(2))
    while not rig.bridge.there:  # noqa: ASYNC110
        await asyncio.sleep(0)
    first.cancel()
    rig.bridge.firewall.set()
    await asyncio.wait({first, second})
    assert second.result() == rig.bridge.there != []
    assert rig.agree()


@pytest.mark.parametrize("seed", range(100))
async def test_any_concurrent_requests_stay_consistent(monkeypatch: pytest.MonkeyPatch, seed: int) -> None:
    """Without ``hide``, the host has exactly what it was told. Names are only at addresses that it has."""
    rig, rng, hides = Rig(monkeypatch), Random(seed), seed % 2
    choices = [(AutoAddress(),), (ManualAddress(SECOND),), (AutoAddress(), ManualAddress(SECOND))]
    requests: list[asyncio.Future[list[IPv4Interface]]] = []
    for _ in range(40):
        step, specs = rng.randrange(8), rng.choice(choices)
        if step == 0:
            requests.append(asyncio.ensure_future(rig.exposures.expose(ExposeRequest(specs, "host"))))
        elif step == 1 and hides:
            requests.append(asyncio.ensure_future(rig.exposures.hide(specs)))
        elif step in (2, 3) and requests:
            rng.choice(requests).cancel()
        elif step == 4:
            rng.choice([rig.bridge.firewall.set, rig.bridge.firewall.clear])()
        await asyncio.sleep(0)
    rig.bridge.firewall.set()
    answers = await asyncio.gather(*requests, return_exceptions=True)
    assert all(isinstance(one, list | UserError | asyncio.CancelledError) for one in answers)
    there = set(rig.bridge.there)
    assert set(rig.addresses.held_by(EXPOSED_HOST)) == there
    assert {address for _, address in rig.names.known[EXPOSED_HOST]} <= {one.ip for one in there}
    if not hides:
        assert there == {one for answer in answers if isinstance(answer, list) for one in answer}


async def test_the_choice_without_masquerade_stays(monkeypatch: pytest.MonkeyPatch) -> None:
    """When a container needs the host's address, and when that must be replaced."""
    rig = Rig(monkeypatch)
    (first,) = await rig.exposures.expose(
        ExposeRequest(hostname="host", without_masquerade=True, forward=True)
    )
    assert await rig.exposures.expose(ExposeRequest(), keep_masquerade=True) == [first]
    assert await rig.bridge.exposed() == [Exposed(first, masquerade=False)]
    (second,) = await rig.exposures.replace(first.ip)
    assert await rig.bridge.exposed() == [Exposed(second, masquerade=False)]
    assert rig.names.records_of(EXPOSED_HOST) == [("host", second.ip)]
    await rig.exposures.hide(())
    assert await rig.exposures.replace(second.ip) == []


async def test_a_request_that_fails_leaves_no_name(monkeypatch: pytest.MonkeyPatch) -> None:
    rig = Rig(monkeypatch)
    await rig.exposures.expose(ExposeRequest())
    rig.bridge.refused = SECOND
    with pytest.raises(UserError):
        await rig.exposures.expose(ExposeRequest((AutoAddress(), ManualAddress(SECOND)), "host"))
    assert rig.names.holders() == []
