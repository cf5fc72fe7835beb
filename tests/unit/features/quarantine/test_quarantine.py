"""What a quarantine costs while hosts are absent or slow, and what ``status`` says."""

import asyncio
from collections.abc import Callable
from ipaddress import IPv4Interface
from types import SimpleNamespace
from unittest.mock import AsyncMock, MagicMock, Mock

import msgspec
import pytest

from testlib.problem_codes import provoked_alone
from tulle.core.networks.reservations import Reservations
from tulle.errors import UserError
from tulle.features.quarantine import confirmation, feature
from tulle.features.quarantine.feature import Quarantine
from tulle.host.state.store import Record
from tulle.host.vxlan.device import KernelPath
from tulle.mesh.peername import PeerName
from tulle.names.entry import Key
from tulle.networks.network import SHARED
from tulle.node.host_states import HostState
from tulle.problems import Code
from tulle.runtimes.docker.plugin.addresses.former_addresses import KIND, FormerAddresses, Holder

ME, LIVE, DEAD = map(PeerName, (1, 2, 3))
APP = Holder(address=1, network_id="shop", container_id="first", name="app")


class Creator:
    """The feature in a cluster with a live and a dead host, after a container has replaced ``APP``."""

    def __init__(self) -> None:
        self.core = core = MagicMock(records=[])
        self.node = node = core.runner.node
        self.members = {ME, LIVE, DEAD}
        node.hosts.me, node.reachable, node.mesh.short_ids = ME, frozenset({LIVE}), {10: ME, 20: LIVE}
        node.hosts.others, node.hosts.connected = lambda: [LIVE], lambda: {ME, LIVE}
        node.hosts.all = lambda: [SimpleNamespace(id=host, state=HostState.UP) for host in self.members]
        node.hosts.__getitem__.return_value.display_name = "h2"
        node.names.is_learning, node.networks.live = False, {"shop": Mock()}
        self.tasks: list[asyncio.Task[None]] = []
        core.runner.spawn = lambda work: self.tasks.append(asyncio.create_task(work))
        core.runner.saved, core.rpc.call = AsyncMock(), AsyncMock()
        core.kernel.path = Mock(KernelPath, container_maps=Mock(quarantined={}), in_kernel=True)
        core.inventory.of.return_value.name = "guest"
        self.endpoint = Mock(veth="veth", mac="02:00:00:00:00:01", addresses=[IPv4Interface(1)])
        self.endpoint.network.id = "shop"
        core.containers.endpoints.with_address.return_value = [self.endpoint]
        docker = Mock()
        docker.plugin.former_addresses.displaced_by.return_value = APP
        self.feature = Quarantine(core, docker, AsyncMock(), AsyncMock())
        self.reuse_address()

    def reuse_address(self) -> None:
        self.feature.endpoint_changed(Mock(before=None, after=self.endpoint))

    async def check(self) -> float | None:
        """Returns the seconds until the next check, once all hosts have responded."""
        self.feature._reconcile()
        await asyncio.gather(*self.tasks)
        pause = self.feature._reconcile()
        await asyncio.gather(*self.tasks)
        return pause

    def allowed(self) -> list[frozenset[int]]:
        return list(self.core.kernel.path.container_maps.quarantine.call_args.args[0].values())


async def test_an_absent_host_causes_no_checks() -> None:
    creator = Creator()
    assert await creator.check() is None
    assert creator.allowed() == [{20}]
    assert creator.feature.problems() == []


async def test_a_host_that_has_confirmed_stays_allowed_with_a_new_short_id() -> None:
    creator = Creator()
    await creator.check()
    creator.core.rpc.call.side_effect = UserError("h2 has not answered")
    creator.node.mesh.short_ids = {10: ME, 21: LIVE}
    await creator.check()
    assert creator.allowed() == [{21}]


async def test_nothing_is_kept_of_removed_hosts_and_networks() -> None:
    creator = Creator()
    await creator.check()
    (reuse,) = creator.feature._reused
    reuse.confirmed[PeerName(4)] = 40
    await creator.check()
    assert reuse.confirmed == {LIVE: 20}
    creator.core.containers.endpoints.with_address.return_value = []
    await creator.check()
    assert creator.feature._reused, "a successor would need it"
    creator.node.networks.live = {}
    await creator.check()
    assert not creator.feature._reused


async def test_a_quarantine_on_the_shared_network_outlasts_its_container() -> None:
    """The shared network is not among the isolated networks, but it is never removed."""
    creator = Creator()
    (reuse,) = creator.feature._reused
    creator.feature._reused.end(reuse)
    creator.feature._reused.begin(msgspec.structs.replace(APP, network_id=SHARED.id))
    creator.core.containers.endpoints.with_address.return_value = []
    await creator.check()
    assert creator.feature._reused, "the container needs it again after a restart"


async def test_a_slow_host_delays_only_one_start(monkeypatch: pytest.MonkeyPatch) -> None:
    is_satisfied: list[bool] = []

    async def look_once(look: Callable[[], bool], *_seconds: float) -> None:
        is_satisfied.append(look())

    monkeypatch.setattr(feature, "wait_until", look_once)
    creator = Creator()
    for _ in range(2):
        creator.reuse_address()
        await creator.feature.before_start("veth")
    assert is_satisfied == [False, True]


async def test_starts_do_not_wait_for_the_next_check_up_to_a_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    creator = Creator()
    monkeypatch.setattr(feature, "time", Mock(monotonic=lambda: 0.0))
    monkeypatch.setattr(feature, "wait_until", lambda *_: asyncio.gather(*creator.tasks))
    for _ in range(2 * feature.BURST):
        creator.reuse_address()
        await creator.feature.before_start("veth")
    assert creator.core.rpc.call.await_count == feature.BURST


async def test_status_says_why_a_host_declines_and_whether_the_container_is_cut_off(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(feature, "REPORT_DELAY", 0)
    creator = Creator()
    creator.core.rpc.call.side_effect = UserError("its published ports are not up to date")
    assert await creator.check() == feature.INTERVAL
    text = provoked_alone(Code.CONTAINER_QUARANTINED, creator.feature.problems())
    assert "is cut off from the hosts that may not know that yet: h2 (its published ports are not" in text
    creator.core.kernel.path = Mock(in_kernel=False)
    text = provoked_alone(Code.CONTAINER_QUARANTINED, creator.feature.problems())
    assert "without eBPF it cannot be cut off" in text


class JobHost(Creator):
    """All hosts are connected, and stopped containers have had the addresses from 1 to ``count``."""

    def __init__(self, count: int) -> None:
        super().__init__()
        self.members.remove(DEAD)
        self.core.containers.endpoints.with_address.return_value = []
        holders = (
            msgspec.structs.replace(APP, address=number, sequence=number) for number in range(1, count + 1)
        )
        self.disk = {holder.key: msgspec.json.encode(holder) for holder in holders}
        self.load()

    def load(self) -> None:
        self.former = self.feature._docker.plugin.former_addresses = FormerAddresses(
            Mock(),
            self.core.containers.endpoints,
            [Record(KIND, key, value) for key, value in self.disk.items()],
            lambda save: self.disk.update({save.key: save.value}),
            lambda: [self.endpoint.network],
            Reservations(lambda: None),
        )


@pytest.mark.parametrize(
    "obstacle", ["", "absent host", "refusal", "still running", "still named", "ran meanwhile", "ran since"]
)
async def test_an_old_holder_causes_no_quarantine_once_all_hosts_have_confirmed(obstacle: str) -> None:
    host = JobHost(100)
    match obstacle:
        case "absent host":
            host.members.add(DEAD)
        case "refusal":
            host.core.rpc.call.side_effect = UserError("it still has the DNS name app")
        case "still running":
            host.core.containers.endpoints.with_address.return_value = [host.endpoint]
        case "still named":
            host.node.names.directory.resolving_to.return_value = [Key("app", ME, "docker:1", 1)]
        case "ran meanwhile":
            host.core.rpc.call.side_effect = lambda *_: host.reuse_address()
    await host.feature._confirm_in_advance()
    if obstacle == "ran since":
        host.reuse_address()
    assert bool(host.former.displaced_by(host.endpoint)) == bool(obstacle)


async def test_a_new_daemon_trusts_no_earlier_confirmation() -> None:
    """The holder may have run again under version 0.10, which leaves its record unchanged."""
    host = JobHost(100)
    await host.feature._confirm_in_advance()
    host.load()
    assert host.former.displaced_by(host.endpoint)


async def test_one_quarantine_spares_the_next_jobs_on_a_small_network() -> None:
    host = JobHost(5)
    check = host.feature._in_advance = Mock()
    host.reuse_address()
    check.request.assert_called_once()
    await host.feature._confirm_in_advance()
    for address in range(2, 6):
        host.endpoint.addresses = [IPv4Interface(address)]
        host.reuse_address()
    assert [reuse.former.address for reuse in host.feature._reused] == [1]
    check.request.assert_called_once()


@pytest.mark.parametrize("outdated", ["DNS name app", "network policy", "published ports"])
async def test_a_host_confirms_only_once_it_is_up_to_date(
    monkeypatch: pytest.MonkeyPatch, outdated: str
) -> None:
    monkeypatch.setattr("tulle.core.node.rpc.GOSSIP_WAIT", 0.0)
    node, rpc = Mock(), Mock()
    name = Mock(origin=LIVE, hostname="app" if outdated == "DNS name app" else "guest")
    node.names.directory.resolving_to.return_value = [name]
    policy = AsyncMock(return_value=outdated != "network policy")
    ports = AsyncMock(return_value=outdated != "published ports")
    confirmation.Confirmation(node, rpc, policy, ports)
    respond, request = rpc.serve.call_args.args[1], confirmation.Request(LIVE, [(APP.address, ["guest"])])
    with pytest.raises(UserError, match=outdated):
        await respond(request)

    name.hostname, policy.return_value, ports.return_value = "guest", True, True
    await respond(request)
    ports.assert_awaited_with([APP.address])


@pytest.mark.gate
async def test_a_new_daemon_ends_no_quarantine_before_it_knows_the_hosts() -> None:
    creator = Creator()
    creator.members, creator.node.names.is_learning = {ME, LIVE}, True
    assert await creator.check() is not None
    assert creator.feature._reused
    creator.node.names.is_learning = False
    assert await creator.check() is None
    assert not creator.feature._reused
