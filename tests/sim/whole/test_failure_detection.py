"""How soon DNS and published ports leave a failed host out, and that nothing else makes them do so.

The clock is virtual. Each seed puts the event at another moment between two probes.
"""

from collections.abc import Callable
from dataclasses import replace
from random import Random

import pytest

from tulle.datapath.probe_schedule import LONG_FAILURE
from tulle.mesh.peername import PeerName
from tulle.node.node import Node
from tulle.resources.channel import PublishedPort
from tulle.resources.port_catalog import PortCatalog
from tulle.resources.published_ports import services
from tulle.sim.operations import BlockTcp, Crash, Filter, Heal, Partition, Stall, Start, Weather
from tulle.sim.paths import Quality
from tulle.sim.promises import WAN_FAILOVER
from tulle.sim.settings import Settings, name_of
from tulle.sim.world import World

pytestmark = pytest.mark.slow

FAILOVER = 2.4
"""Seconds. The promise is 2.5, and the daemon needs the rest to tell the kernel."""
STEP = 0.05
SEEDS = range(3)
OBSERVER, VICTIM, OTHER = 1, 2, 3
WEB = PublishedPort("tcp", 80, "web", 80)
LAN = Settings(hosts=3, frames=True, sleeve=True)
LONG_LINE = Quality(latency=0.029, spread=0.001)
SLEEVE_ON_WAN = replace(LAN, password=b"the password of the cluster", quality=LONG_LINE)
PHASES = 20


class Cluster:
    """Three hosts. The second and the third have a container called web."""

    def __init__(
        self, seed: int, before_start: Callable[[World], None] | None = None, settings: Settings = LAN
    ) -> None:
        self.world = World(settings, f"failover/{seed}")
        if before_start is not None:
            before_start(self.world)
        for number in self.world.machines:
            self.world.start(number)
        self.run(4)
        for number in (VICTIM, OTHER):
            self.world.machines[number].launch(f"web{number}", "web")
        self.run(3 + seed / len(SEEDS) + Random(seed).random() / len(SEEDS))

    def node(self, number: int = OBSERVER) -> Node:
        daemon = self.world.machines[number].daemon
        assert daemon is not None
        return daemon.node

    def run(self, seconds: float) -> None:
        self.world.clock.run_until(self.world.clock.mono + seconds)

    def serving(self) -> set[PeerName]:
        """The hosts to whose containers the observer sends new connections."""
        names = self.node().names
        assert names is not None
        catalog = PortCatalog.of(names, self.node().containers)
        (service,) = services(catalog, {}, (), [WEB], lambda host: True).values()
        addresses = set(names.lookup("web"))
        assert {target.address for target in service.targets} == addresses
        return {key.origin for address in addresses for key in names.directory.at(int(address))}

    def seconds_until(self, *numbers: int) -> float:
        """Until exactly these hosts serve."""
        began = self.world.clock.mono
        while self.serving() != set(map(name_of, numbers)):
            assert self.world.clock.mono < began + 60
            self.run(STEP)
        return self.world.clock.mono - began

    def stays(self, seconds: float, *numbers: int) -> None:
        """Exactly these hosts serve all the time."""
        hosts = set(map(name_of, numbers))
        for _ in range(round(seconds / STEP)):
            self.run(STEP)
            assert self.node().reachable == hosts
            assert not self.node().failed & hosts
        assert self.serving() == hosts

    def all_stay(self, seconds: float) -> None:
        """No host fails another over, even for a moment: a gateway would not return for 30 s."""
        for _ in range(round(seconds / 0.01)):
            self.run(0.01)
            assert all(len(self.node(number).reachable) == 2 for number in self.world.machines)


def block_udp(world: World) -> None:
    for number in (OBSERVER, OTHER):
        Filter(VICTIM, number, datagrams=True).apply(world)


@pytest.mark.parametrize("seed", SEEDS)
def test_a_host_loses_power(seed: int) -> None:
    cluster = Cluster(seed)
    cluster.stays(1, VICTIM, OTHER)
    Crash(VICTIM, power=True).apply(cluster.world)
    assert cluster.seconds_until(OTHER) <= FAILOVER
    cluster.stays(5, OTHER)


@pytest.mark.parametrize("seed", SEEDS)
def test_a_host_loses_udp_and_keeps_tcp(seed: int) -> None:
    cluster = Cluster(seed)
    block_udp(cluster.world)
    assert cluster.seconds_until(OTHER) <= FAILOVER
    cluster.stays(62 if seed == 0 else 2, OTHER)
    Heal().apply(cluster.world)
    assert cluster.seconds_until(VICTIM, OTHER) <= FAILOVER


@pytest.mark.parametrize("seed", SEEDS)
def test_a_host_without_a_daemon_serves_until_it_loses_power(seed: int) -> None:
    cluster = Cluster(seed)
    Crash(VICTIM).apply(cluster.world)
    cluster.stays(12 + seed / len(SEEDS), VICTIM, OTHER)
    Partition(((VICTIM,), (OBSERVER, OTHER))).apply(cluster.world)
    assert cluster.seconds_until(OTHER) <= FAILOVER


def test_a_host_that_frames_have_never_reached_does_not_serve() -> None:
    Cluster(0, before_start=block_udp).stays(5, OTHER)


def test_the_last_replica_stays() -> None:
    cluster = Cluster(0)
    cluster.world.machines[OTHER].end(f"web{OTHER}")
    block_udp(cluster.world)
    cluster.run(5)
    assert cluster.node().failed == cluster.serving() == {name_of(VICTIM)}


@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize("has_daemon", [True, False])
def test_a_cut_of_one_second_is_no_failure(seed: int, has_daemon: bool) -> None:
    cluster = Cluster(seed)
    if not has_daemon:
        Crash(VICTIM).apply(cluster.world)
    for _ in range(3):
        cluster.stays(3.07, VICTIM, OTHER)
        Partition(((VICTIM,), (OBSERVER, OTHER))).apply(cluster.world)
        cluster.stays(1, VICTIM, OTHER)
        Heal().apply(cluster.world)
    cluster.stays(3, VICTIM, OTHER)


@pytest.mark.parametrize("settings", [LAN, SLEEVE_ON_WAN], ids=["lan", "wan"])
def test_a_cut_of_one_second_is_no_failure_at_any_phase(settings: Settings) -> None:
    """The cuts are a little longer, because real timers are less exact."""
    for phase in range(PHASES):
        cluster = Cluster(1, settings=settings)
        cluster.run(phase / PHASES)
        Partition(((VICTIM,), (OBSERVER, OTHER))).apply(cluster.world)
        cluster.all_stay(1.05)
        Heal().apply(cluster.world)
        cluster.all_stay(2)


def test_late_gossip_after_a_cut_is_no_failure() -> None:
    """The hosts hear that the links have failed, but TCP is slow to tell that they work again."""
    for phase in range(0, PHASES, 2):
        cluster = Cluster(1, settings=SLEEVE_ON_WAN)
        cluster.run(phase / PHASES)
        block_udp(cluster.world)
        cluster.all_stay(1)
        Heal().apply(cluster.world)
        for number in (OBSERVER, OTHER):
            BlockTcp(VICTIM, number).apply(cluster.world)
        cluster.all_stay(2)


def test_the_first_cut_of_an_old_sleeve_path_is_no_failure() -> None:
    cluster = Cluster(0, settings=SLEEVE_ON_WAN)
    for _ in range(3):
        cluster.run(LONG_FAILURE + 1 / 3)
        Partition(((VICTIM,), (OBSERVER, OTHER))).apply(cluster.world)
        cluster.all_stay(1)
        Heal().apply(cluster.world)
        cluster.all_stay(3)


@pytest.mark.parametrize(
    ("settings", "limit"), [(LAN, FAILOVER), (SLEEVE_ON_WAN, WAN_FAILOVER - 0.1)], ids=["lan", "wan"]
)
@pytest.mark.parametrize("keeps_tcp", [False, True])
def test_a_failure_is_detected_at_any_phase(settings: Settings, limit: float, keeps_tcp: bool) -> None:
    cluster = Cluster(0, settings=settings)
    for phase in range(PHASES):
        cluster.run(10 + (phase / PHASES - cluster.world.clock.mono) % 1)
        if keeps_tcp:
            block_udp(cluster.world)
        else:
            Partition(((VICTIM,), (OBSERVER, OTHER))).apply(cluster.world)
        cluster.run(limit)
        assert cluster.serving() == {name_of(OTHER)}
        Heal().apply(cluster.world)
        cluster.seconds_until(VICTIM, OTHER)


def test_ten_percent_loss_is_no_failure_over_the_sleeve() -> None:
    cluster = Cluster(0, settings=SLEEVE_ON_WAN)
    Weather(replace(LONG_LINE, loss=0.1)).apply(cluster.world)
    cluster.all_stay(120)


@pytest.mark.parametrize("has_daemon", [True, False])
def test_ten_percent_loss_is_no_failure(has_daemon: bool) -> None:
    cluster = Cluster(0)
    Weather(Quality(loss=0.1)).apply(cluster.world)
    if not has_daemon:
        Crash(VICTIM).apply(cluster.world)
    cluster.stays(40, VICTIM, OTHER)


@pytest.mark.parametrize("stalled", [(OBSERVER,), (VICTIM,), (OBSERVER, VICTIM, OTHER)])
@pytest.mark.parametrize("seconds", [0.7, 5])
def test_stalled_daemons_are_no_failure(stalled: tuple[int, ...], seconds: float) -> None:
    cluster = Cluster(1)
    for number in stalled:
        Stall(number, seconds).apply(cluster.world)
    cluster.stays(12, VICTIM, OTHER)


def test_a_stalled_observer_does_not_give_up_a_host_without_a_daemon() -> None:
    cluster = Cluster(2)
    Crash(VICTIM).apply(cluster.world)
    for _ in range(5):
        cluster.stays(1.13, VICTIM, OTHER)
        Stall(OBSERVER, 3).apply(cluster.world)
        cluster.stays(3, VICTIM, OTHER)


@pytest.mark.parametrize("seed", SEEDS)
def test_restarts_of_daemons_are_no_failure(seed: int) -> None:
    cluster = Cluster(seed)
    Crash(VICTIM).apply(cluster.world)
    cluster.stays(0.3 + seed, VICTIM, OTHER)
    Start(VICTIM).apply(cluster.world)
    cluster.stays(5, VICTIM, OTHER)
    Crash(OBSERVER).apply(cluster.world)
    cluster.run(0.3 + seed)
    Start(OBSERVER).apply(cluster.world)
    for _ in range(100):
        cluster.run(STEP)
        assert not cluster.node().failed
