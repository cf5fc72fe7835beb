"""A container keeps its rules, in whichever order its interfaces come and go."""

import asyncio
import errno
from collections.abc import Sequence
from contextlib import AbstractContextManager
from ipaddress import IPv4Interface, IPv4Network
from itertools import count
from types import SimpleNamespace
from typing import Any
from unittest.mock import MagicMock, Mock

import pytest
from core.containers.containers_rig import BOX, Rig
from core.fakes import FakeVeths

from testlib.stand_ins import UNUSED, async_returning
from tulle.core.containers.inventory import ContainerInfo, Runtime
from tulle.core.requests import AttachRequest
from tulle.errors import UserError
from tulle.features.policy import enforcer
from tulle.features.policy.enforcer import PolicyEnforcer
from tulle.features.policy.store import PolicyStore
from tulle.host.containers import netns_lookup
from tulle.host.containers.endpoint_events import Subscriber
from tulle.host.containers.veth import Wiring
from tulle.host.maps.anti_spoofing import RuleState
from tulle.host.vxlan.device import KernelPath
from tulle.networks.address_arguments import AutoAddress
from tulle.networks.endpoints import PODMAN, Change, Container, Endpoint
from tulle.networks.network import SHARED, Network
from tulle.resources.labels import Labels
from tulle.resources.policy import ALLOW_ALL, format_rules, parse_rules

FORMER = "netns:former"
IN_PODMAN = {"engine": PODMAN, "attachment": "a" * 64, "names": ("db",)}
SHOP = Network(name="shop", subnet="172.20.0.0/24")


class Veths(FakeVeths):
    """Has a port for each network of a container, and tells the listeners of all changes."""

    _numbers = count(1)

    async def connect(
        self, container: Container, addresses: Sequence[IPv4Interface], wiring: Wiring, known: Endpoint | None
    ) -> Endpoint:
        index, mac = next(self._numbers), "02:00:00:00:00:01"
        there = Container(container.id, f"ns-{container.reference}", container.reference)
        described = mac, "eth0", f"tl{index}", index, wiring.engine, wiring.engine_key
        made = known or Endpoint(there, wiring.network, tuple(addresses), *described)
        self.put(made)
        return made

    def put(self, endpoint: Endpoint) -> None:
        self._tell(self.endpoints.put(endpoint))

    def forget(self, veth: str) -> None:
        self._tell(self.endpoints.remove(veth))

    def _tell(self, change: object) -> None:
        for listener in self.events.changed:
            listener(change)


class PolicyRig(Rig):
    def __init__(self) -> None:
        super().__init__()
        self.veths = Veths()
        self.alive.add(FORMER)
        self.start_daemon()
        self.hears_docker = True
        stored = PolicyStore((), lambda record: None)
        self.rules = PolicyEnforcer(
            Mock(), self.containers, Mock, stored, hears_docker=lambda: self.hears_docker
        )
        self.rules.senders, self.rules.sender_maps = (
            SimpleNamespace(without_domain=str),
            Mock(changed_names=lambda _: set()),
        )
        self.veths.events.changed.subscribe(Subscriber.FEATURES, self.rules.changed)
        networks: Any = self.containers.networks
        networks.get.return_value = SHOP
        networks.with_id.side_effect = lambda ident: SHOP if ident else SHARED
        networks.zone.side_effect = lambda network: ".shop" if network.isolated else ""
        networks.addresses.allocate = async_returning(IPv4Interface("172.20.0.2/24"))
        networks.addresses.held_for.return_value = []

    def around_attach(self, request: AttachRequest) -> AbstractContextManager[object]:
        return self.rules.requested(request)

    def endpoint(self, ident: str, network: Network = SHARED) -> Endpoint:
        found = self.containers.find(ident, network)
        assert found is not None
        return found

    def accepted(self) -> list[str]:
        """At each interface, after the rules were applied again."""
        self.rules.networks_changed()
        found = map(self.rules.rules_at, self.veths.endpoints)
        return ["everybody" if rules is ALLOW_ALL else format_rules(rules) for rules in found]


@pytest.fixture
def rig(monkeypatch: pytest.MonkeyPatch) -> PolicyRig:
    made = PolicyRig()
    monkeypatch.setattr(netns_lookup, "expect_container", made.expect)
    monkeypatch.setattr(netns_lookup, "find_container", made.find)
    monkeypatch.setattr(netns_lookup, "exists", made.exists)
    return made


async def test_the_former_interface_ends_after_the_next_start(rig: PolicyRig) -> None:
    for ident in (FORMER, BOX):
        await rig.attach(ident=ident, allow="web", **IN_PODMAN)
    rig.alive.remove(FORMER)
    await rig.gone(rig.endpoint(FORMER))
    assert rig.accepted() == ["web"]


async def test_the_former_interface_ends_during_the_next_start(rig: PolicyRig) -> None:
    await rig.attach(ident=FORMER, allow="web", **IN_PODMAN)
    rig.alive.remove(FORMER)
    rig.addresses.wait = wait = asyncio.Event()
    start = asyncio.ensure_future(rig.attach(allow="web", **IN_PODMAN))
    await asyncio.sleep(0)
    await rig.gone(rig.endpoint(FORMER))
    wait.set()
    await start
    assert rig.accepted() == ["web"]


@pytest.mark.parametrize("user_first", [False, True])
async def test_the_rules_of_attach_apply_at_all_interfaces(rig: PolicyRig, user_first: bool) -> None:
    for changes in [IN_PODMAN, {"network": "shop"}][:: -1 if user_first else 1]:
        await rig.attach(**changes)
    await rig.attach(network="shop", allow="backup")
    assert rig.accepted() == ["backup", "backup"]


@pytest.mark.parametrize(("command", "expected"), [(None, "everybody"), ("backup", "backup")])
async def test_a_cancelled_attach_takes_back_only_its_own_rules(
    rig: PolicyRig, command: str | None, expected: str
) -> None:
    await rig.attach()
    rig.containers.attachments.saved = asyncio.Event().wait  # type: ignore[assignment]
    second = asyncio.ensure_future(rig.attach(AutoAddress(IPv4Network("10.41.0.0/24")), allow="web"))
    while rig.rules.decision(rig.endpoint(BOX)).rules != parse_rules("web"):  # noqa: ASYNC110
        await asyncio.sleep(0)
    if command is not None:
        rig.rules.command(rig.endpoint(BOX), "", parse_rules(command))
    rig.rules.changed(Change(rig.endpoint(BOX), rig.endpoint(BOX)))
    assert rig.accepted() == [command or "web"]
    second.cancel()
    await asyncio.wait({second})
    assert rig.accepted() == [expected]


async def test_a_host_without_ebpf_attaches_no_container_with_rules(rig: PolicyRig) -> None:
    rig.rules._path = lambda: SimpleNamespace(in_kernel=False, reason="no eBPF")
    with pytest.raises(UserError, match="cannot enforce rules: no eBPF"):
        await rig.attach(allow="web")
    assert list(rig.veths.endpoints) == []
    assert rig.rules.stored.all() == {}


async def test_rules_that_the_kernel_refuses_fail_closed_and_are_retried(
    rig: PolicyRig, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("tulle.features.policy.enforcer.RETRY", 0.0)
    await rig.attach()
    endpoint, maps = rig.endpoint(BOX), Mock()
    rig.rules._path = lambda: Mock(KernelPath, container_maps=maps, in_kernel=True)
    rig.rules.senders = Mock(without_domain=str, are_incomplete=False, addresses=lambda *_: set())
    rig.rules.senders.excluded_by_project.return_value = set()
    maps.rules.allow.side_effect = OSError(errno.ENOMEM, "no memory")
    rig.rules.command(endpoint, "", parse_rules("web"))
    maps.set_rule_state.assert_called_once_with(endpoint.index, RuleState.AWAITED)
    assert "the kernel says no memory" in str(rig.rules.problems[endpoint.veth])

    maps.rules.allow.side_effect = None
    rig.rules._reconcile()
    maps.set_rule_state.assert_called_with(endpoint.index, RuleState.SET)
    assert rig.rules.problems == {}


@pytest.mark.gate
@pytest.mark.parametrize(
    ("labels", "has_ebpf", "refusal"),
    [
        (Labels(own={"tulle.allow": "web"}), True, ""),
        (Labels(own={"tulle.publish": "80"}), False, ""),
        (Labels(own={"tulle.allow": "web"}), False, "cannot enforce rules"),
        (Labels(inherited={"tulle.allow": "web"}), False, "cannot enforce rules"),
        (Labels(undecided={"tulle.alow": "web"}, pending=True), False, "cannot enforce rules"),
        (Labels(error="the database is damaged"), True, "the database is damaged"),
    ],
)
def test_a_container_whose_rules_would_not_apply_does_not_start(
    labels: Labels, has_ebpf: bool, refusal: str
) -> None:
    containers, path = Mock(inventory=[]), Mock(in_kernel=has_ebpf)
    rules = PolicyEnforcer(Mock(), containers, lambda: path, PolicyStore((), UNUSED))
    container = ContainerInfo(id="db", runtime=Runtime.PODMAN, labels=labels)
    assert refusal in rules.refuses_start(container) if refusal else not rules.refuses_start(container)


@pytest.mark.gate
def test_any_new_docker_endpoint_waits_until_docker_has_listed_its_containers(rig: PolicyRig) -> None:
    assert not rig.rules.starting.may_have_rules()
    rig.hears_docker = False
    assert rig.rules.starting.may_have_rules()


def test_a_hold_counts_from_the_start_of_each_endpoint(monkeypatch: pytest.MonkeyPatch) -> None:
    clock, path = (
        Mock(),
        Mock(spec=KernelPath, container_maps=SimpleNamespace(guard=SimpleNamespace(awaiting={7}))),
    )
    monkeypatch.setattr(enforcer, "time", clock)
    clock.monotonic.return_value = 0
    endpoint, containers = Mock(veth="te1", index=7), MagicMock()
    containers.inventory.id_of.return_value = ""
    containers.endpoints.with_index.return_value = endpoint
    rules = PolicyEnforcer(Mock(), containers, lambda: path, PolicyStore((), UNUSED))
    clock.monotonic.return_value = 100
    rules.changed(SimpleNamespace(before=None, after=endpoint))
    assert rules.held(60) == []
    clock.monotonic.return_value = 160
    assert rules.held(60) == [endpoint]
