"""The promises hold in chosen histories and in some random histories, and their checks notice bugs."""

import json
import os
import subprocess
import sys
from collections.abc import Callable
from contextlib import nullcontext
from ipaddress import IPv4Network
from pathlib import Path
from typing import Any

import pytest
from whole_clusters import WIREGUARD, Cluster, behind_symmetric_nat

from stress.histories import ci_histories, mutants
from stress.histories.random_histories import SEEDS_PER_CLUSTER, random_history
from tulle.datapath.tables import Tables
from tulle.mesh.dialing.backoff import Backoff
from tulle.mesh.gossip.router import GossipRouter
from tulle.mesh.topology.dissemination import TopologyGossip
from tulle.node.node import Node
from tulle.sim import promises
from tulle.sim.forwarding_walk import Walk, route_problem, uses_sleeve
from tulle.sim.nat import Kind
from tulle.sim.operations import (
    BlockTcp,
    BreakLinks,
    Connect,
    CpuDelay,
    Crash,
    CutLinks,
    DiskFull,
    Heal,
    Launch,
    LimitMtu,
    Partition,
    Readdress,
    RestartRouter,
    Rmpeer,
    Stall,
    Start,
    Traffic,
)
from tulle.sim.promises import Promise, Violation
from tulle.sim.settings import Site, name_of
from tulle.sim.sleeve import SimulatedSleeve

pytestmark = pytest.mark.slow

TESTS = Path(__file__).parents[2]
RUNNER = sys.executable, "-m", "stress.histories"
LONG_CLUSTERS = {seed // SEEDS_PER_CLUSTER for seed in ci_histories.LONG_SEEDS}


def test_the_random_histories_cover_all_faults_and_sizes() -> None:
    assert not ci_histories.missing(ci_histories.SEEDS), (
        "use the seeds from `python -m stress.histories.ci_histories` in tests/"
    )


@pytest.mark.timeout(5000)  # an hour of partition with 18 hosts takes minutes
@pytest.mark.parametrize(
    "cluster",
    [
        pytest.param(cluster, marks=[pytest.mark.long] if cluster in LONG_CLUSTERS else [])
        for cluster in sorted({seed // SEEDS_PER_CLUSTER for seed in ci_histories.SEEDS})
    ],
)
def test_random_histories(cluster: int) -> None:
    _play_histories([seed for seed in ci_histories.SEEDS if seed // SEEDS_PER_CLUSTER == cluster])


@pytest.mark.gate
@pytest.mark.timeout(1800)  # minutes of CPU time, beside three other workers
def test_the_histories_that_catch_the_mutants() -> None:
    """The gate's sample of the histories above."""
    _play_histories(sorted(set(json.loads(mutants.CAUGHT_BY.read_text()).values())))


def test_random_histories_on_a_wan() -> None:
    """The cheapest histories to which the shortest failover limit applies."""
    histories = sorted(map(random_history, ci_histories.SEEDS), key=ci_histories.cpu_time)
    seeds = [history.seed for history in histories if "single power loss" in history.kinds]
    _play_histories(sorted(seeds[:5]), "--wan")


def test_random_histories_with_a_kernel_relay() -> None:
    _play_histories([70001, 70002, 70003, 70203], "--relays")


@pytest.mark.long
@pytest.mark.timeout(3600)
def test_the_outage_cost_holds_while_most_hosts_boot() -> None:
    """30 of 41 hosts boot within half a minute, and then their uplink returns."""
    _play_histories([42191])


def _play_histories(seeds: list[int], *options: str) -> None:
    """A fixed hash seed makes the result depend on the code alone."""
    command = [*RUNNER, *options, "--seed", *map(str, seeds), "--shrink", "0", "--jobs", "1"]
    done = subprocess.run(
        command,
        cwd=TESTS,
        env=os.environ | {"PYTHONHASHSEED": "0"},
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.returncode == 0, done.stdout + done.stderr


@pytest.mark.timeout(3600)
@pytest.mark.parametrize("hosts", [17, *(pytest.param(size, marks=pytest.mark.long) for size in (50, 100))])
def test_sites_work_without_their_uplinks_even_after_a_boot(hosts: int) -> None:
    booting = (5, 13, 15)
    sites = (
        Site(booting, None, subnet="198.18.1.0/24"),
        Site((4, 8, 12), None, subnet="198.18.2.0/24"),
        Site((2, 7, 11), Kind.PORT_RESTRICTED, subnet="192.168.0.0/24"),
        Site((3, 9, 16), Kind.PORT_RESTRICTED, subnet="192.168.0.0/24"),
    )
    cluster = Cluster(hosts, sites=sites)
    cluster.play(Traffic(4, 8), Traffic(2, 7), 7, Partition(tuple(site.hosts for site in sites)))
    # No time has passed, so no traffic has helped the daemons.
    machines = cluster.world.machines
    assert [route_problem([machines[host] for host in site.hosts]) for site in sites] == [""] * len(sites)
    cluster.play(*(Crash(host, power=True) for host in booting), 7, *map(Start, booting))
    cluster.play(*(Launch(site.hosts[0], "db", "db") for site in sites), 8, Crash(1, power=True), Heal())
    cluster.monitor.await_agreement()


@pytest.mark.long
@pytest.mark.timeout(3600)
def test_a_partition_of_a_day_heals_without_the_first_host() -> None:
    cluster = Cluster(3)
    cluster.play(Crash(1, power=True), Partition(((2,),)), 24 * 3600, Heal())
    cluster.monitor.await_agreement()


@pytest.mark.parametrize(("new_address", "keeps_ports"), [(True, True), (False, False), (False, True)])
@pytest.mark.parametrize("transport", [{}, WIREGUARD], ids=["sleeve", "wireguard"])
def test_a_router_restart_interrupts_a_site_only_once(
    new_address: bool, keeps_ports: bool, transport: Any
) -> None:
    cluster = Cluster(3, sites=(Site((3,), Kind.PORT_RESTRICTED, subnet="192.168.0.0/24"),), **transport)
    cluster.play(Traffic(1, 3), 6, RestartRouter(1, new_address, keeps_ports), Launch(1, "db", "db"), 30)
    assert cluster.node(3).names.lookup("db")


@pytest.mark.parametrize("downtime", [3, 12, 100])
def test_a_site_is_back_within_seconds_after_its_router(downtime: int) -> None:
    cluster = Cluster(3, sites=(Site((3,), Kind.PORT_RESTRICTED, subnet="192.168.0.0/24"),), **WIREGUARD)
    cluster.play(
        Partition(((3,),)), Launch(1, "db", "db"), downtime, RestartRouter(1, keeps_ports=True), Heal(), 5
    )
    assert cluster.node(3).names.lookup("db")
    assert cluster.path(1, 3) == [1, 3]


def test_a_relay_for_many_sites_keeps_its_packet_budget() -> None:
    sites = tuple(
        Site((first, first + 1, first + 2), Kind.PORT_RESTRICTED, subnet=f"192.168.{first}.0/24")
        for first in range(2, 17, 3)
    )
    cluster = Cluster(16, sites=sites, full_mesh_limit=5, password=b"password")
    packets, (relay,) = cluster.world.network.internet.overhead.packets, cluster.world.machines[1].addresses
    before = packets[relay]
    cluster.play(Partition(((1,),)), 10, Heal(), 50)
    assert packets[relay] - before <= 60 * promises.OUTAGE_PACKETS


@pytest.mark.parametrize("host", [2, 4], ids=["public", "behind NAT"])
@pytest.mark.parametrize("transport", [{}, WIREGUARD], ids=["fastdp", "wireguard"])
def test_a_host_changes_its_address(host: int, transport: Any) -> None:
    sites = Site((1, 2), None, subnet="198.18.0.0/24"), Site((3, 4), Kind.RESTRICTED, subnet="192.168.0.0/24")
    cluster = Cluster(4, sites=sites, **transport)
    cluster.play(Traffic(2, 4), Traffic(3, 4), 6, Readdress(host), Launch(host, "db", "db"), 30)
    assert cluster.node(3).names.lookup("db")
    assert (cluster.path(2, 4), cluster.path(3, 4)) == ([2, 4], [3, 4])


def test_the_kernel_transport_returns_before_a_learned_mtu_expires() -> None:
    cluster = Cluster(2)
    first, second = cluster.world.running()
    cluster.play(Traffic(1, 2), 6, LimitMtu(2, 1280, icmp=True), 15)
    assert uses_sleeve(first, second)
    cluster.play(Heal(), 60)
    assert not uses_sleeve(first, second)


def test_all_hosts_behind_a_relay_get_the_key_of_a_rebooted_host() -> None:
    """The relay has more neighbours than it chooses at random, and the reboot changes no link."""
    cluster = Cluster(14, sites=behind_symmetric_nat(*range(2, 15)), full_mesh_limit=5, password=b"password")
    cluster.play(8, Crash(2, power=True), 3, Start(2), 1.5)
    assert route_problem(cluster.world.running()) == ""


def test_a_failed_host_that_others_report_again_stays_failed_over() -> None:
    """h3 still lists h1 when it meets h2 again, so h2 keeps the names of h1 for longer than it probes h1."""
    cluster = Cluster(4, password=b"password")
    cluster.play(Partition(((1, 3),)), 48, Crash(1, power=True), 3, Heal(), Connect(2, (3,)), 7)
    assert name_of(1) in {entry.key.origin for entry in cluster.node(2).names.absent.entries()}
    cluster.play(20)


def test_a_host_that_boots_after_a_failure_never_uses_the_failed_host() -> None:
    """h2 still lists h1, so h3 gets its names, but no route to it."""
    cluster = Cluster(3, password=b"password")
    cluster.play(8, Crash(1, power=True), 2, Crash(3, power=True), 3, Start(3), Launch(3, "web3", "web"), 9)
    assert name_of(1) in {entry.key.origin for entry in cluster.node(3).names.absent.entries()}
    assert name_of(1) in cluster.node(3).failed
    cluster.play(15)
    assert not cluster.node(3).failed


def test_a_reset_connection_is_no_failure_elsewhere() -> None:
    cluster = Cluster(3, password=b"password")
    cluster.play(6, BreakLinks(1, 2), BreakLinks(1, 3), 6)
    assert cluster.path(1, 2) == [1, 2]


@pytest.mark.parametrize("delay", [3, 8])
def test_a_reset_connection_must_return_within_the_usual_limit(
    monkeypatch: pytest.MonkeyPatch, delay: float
) -> None:
    """A connection that was less than a minute old returns after a backoff, and its sleeve path with it."""
    cluster = Cluster(2, sites=behind_symmetric_nat(2))
    monkeypatch.setattr(Backoff, "wait", lambda *_, **__: delay)
    with pytest.raises(Violation) if delay > promises.REPAIR else nullcontext():
        cluster.play(6, BreakLinks(1, 2), 10)


def test_a_removal_on_a_full_disk_applies_when_it_can_be_written() -> None:
    cluster = Cluster(2)
    cluster.play(DiskFull(1), Crash(2, power=True), 15, Rmpeer(1, 2, force=True), 10)
    assert any("could not be written" in refusal for refusal in cluster.world.invariants.refusals)
    cluster.play(DiskFull(1, full=False), 10, Crash(1), Start(1), 2)
    assert cluster.node(1).ipam.ring.owners == {name_of(1)}


def test_a_lone_host_waits_only_when_it_has_used_all_its_addresses() -> None:
    """The first host also owns the network address, which no container can have."""
    cluster = Cluster(2, universe=IPv4Network("10.32.0.0/28"))
    cluster.play(Partition(((2,),)), *(Launch(1, f"job{number}", "job") for number in range(8)), 10)
    machine = cluster.world.machines[1]
    assert (len(machine.containers), len(machine.waiting)) == (7, 2)


def test_failure_reports_are_not_written_into_the_failed_connections(monkeypatch: pytest.MonkeyPatch) -> None:
    """They would arrive after the outage, and flood the cluster."""
    cluster, is_silent = Cluster(4), []
    cluster.play(Partition(((1,), (2,), (3,))))
    monkeypatch.setattr(
        TopologyGossip, "payloads", lambda _, link, *rest: is_silent.append(link.awaits_reply) or []
    )
    cluster.play(4)
    assert len(cluster.node(1).failed) == len(cluster.node(1).mesh.neighbours) == 3
    assert not any(is_silent)


def test_a_replaced_link_gets_only_what_was_lost(monkeypatch: pytest.MonkeyPatch) -> None:
    cluster, encode, complete = Cluster(2, sites=behind_symmetric_nat(2)), GossipRouter.encode, []

    def recording(router: GossipRouter, link: Any, part: Any, now: Any) -> Any:
        complete.extend([part.channel] if part.keys is None else [])
        return encode(router, link, part, now)

    monkeypatch.setattr(GossipRouter, "encode", recording)
    cluster.play(RestartRouter(1, new_address=True), Launch(1, "db", "db"), 5)
    assert cluster.node(2).names.lookup("db")
    assert not {"nameserver", "IPallocation"}.intersection(complete)


def test_all_sites_notice_the_failure_of_their_only_relay() -> None:
    cluster = Cluster(7, sites=behind_symmetric_nat(*range(2, 8)))
    cluster.play(8, Crash(1, power=True), 3)
    assert all(name_of(1) in cluster.node(host).failed for host in range(2, 8))


def test_frames_to_lost_hosts_do_not_loop_over_the_sleeve() -> None:
    cluster = Cluster(8, password=b"password")
    cluster.play(Partition(((1, 2, 3, 4),)), 3)
    assert max(len(cluster.path(source, target)) for source in range(1, 5) for target in range(5, 9)) == 1


def test_routes_avoid_a_hung_wireguard_relay_whose_own_traffic_continues() -> None:
    cluster = Cluster(4, sites=behind_symmetric_nat(3, 4), **WIREGUARD)
    _, relay, _ = cluster.path(3, 4)
    cluster.play(Traffic(3, 4), Traffic(3, relay), 6, Stall(relay, 30), 25)
    assert not cluster.node(3).failed
    cluster.play(12)


def test_routes_avoid_a_hung_relay_whose_kernel_needs_the_sleeve() -> None:
    cluster = Cluster(4, sites=behind_symmetric_nat(4))
    cluster.play(CutLinks((3,), (4,)), Traffic(3, 4), 10)
    _, relay, _ = cluster.path(3, 4)
    cluster.play(Traffic(3, relay), 6, Stall(relay, 6), 5)
    assert cluster.path(3, 4) == [3, 3 - relay, 4]
    assert cluster.path(3, relay) == [3, relay]
    cluster.play(8)
    assert cluster.node(3).mesh.routes.unicast[name_of(relay)] == name_of(relay)


TWO_FAILURES = {
    "exit beside a hung daemon": (Stall(1, 30), 3, Crash(3), 20),
    "exit beside a stuck connection": (BlockTcp(1, 2), 3, Crash(3), 20),
    "resumption while the other end hangs": (Stall(3, 90), 85, Stall(2, 40), 35),
    "long hang while the other daemon is down": (Crash(3), 20, Stall(2, 70), 75),
}


@pytest.mark.parametrize("failures", TWO_FAILURES)
@pytest.mark.parametrize("transport", [{}, WIREGUARD], ids=["fastdp", "wireguard"])
def test_a_kernel_path_is_not_given_up_for_a_stale_route(failures: str, transport: Any) -> None:
    cluster = Cluster(3, **transport)
    cluster.play(Traffic(2, 3), 8, *TWO_FAILURES[failures])
    machines = cluster.world.machines
    assert Walk(list(machines.values())).arrives(machines[2], machines[3])


@pytest.mark.parametrize("transport", [{}, WIREGUARD], ids=["fastdp", "wireguard"])
def test_a_path_that_returns_during_a_long_hang_is_kept(transport: Any) -> None:
    cluster = Cluster(2, **transport)
    cluster.play(Traffic(1, 2), 8, Partition(((1,),)), 7, Stall(2, 90), 30, Heal(), 70)
    assert cluster.path(2, 1) == [2, 1]


def test_a_stalled_daemon_that_relays_nothing_keeps_its_routes() -> None:
    cluster = Cluster(4)
    cluster.play(Stall(1, 7), Crash(4, power=True), 6)
    assert cluster.node(2).mesh.routes.unicast.get(name_of(1)) == name_of(1)


def test_a_new_wireguard_link_relays_immediately() -> None:
    cluster = Cluster(3, sites=behind_symmetric_nat(2, 3), **WIREGUARD)
    cluster.play(Crash(2), 3, Start(2), 1)
    assert cluster.path(2, 3) == [2, 1, 3]


def test_names_get_past_the_unnoticed_failure_of_an_idle_link() -> None:
    cluster = Cluster(8)
    for host in range(2, 9):
        cluster.play(CutLinks((1,), (host,)), Launch(1, f"db{host}", f"db{host}"), 1)
        assert cluster.node(host).names.lookup(f"db{host}")
        cluster.play(Heal(), 2)


def test_names_follow_a_link_that_replaces_failed_links() -> None:
    cluster = Cluster(10, full_mesh_limit=5)
    idle = next(host for host in range(3, 11) if cluster.node(2).is_idle(name_of(host)))
    cluster.play(Partition(((2, idle),)), Launch(2, "db", "db"))
    while name_of(idle) not in cluster.node(2).mesh.neighbours:
        cluster.play(0.5)
    cluster.play(1)
    assert cluster.node(idle).names.lookup("db")


def test_a_link_that_only_one_end_needs_is_not_moved_to_a_preferred_address() -> None:
    """The other end would be the one that dialled, and so close the link again and again."""
    cluster = Cluster(12, both=tuple(range(1, 13)), full_mesh_limit=5)
    idle = next(host for host in range(2, 13) if cluster.node(host).is_idle(name_of(1)))
    daemon = cluster.world.machines[1].daemon
    daemon.do(lambda: daemon.node.mesh.note_traffic({name_of(idle)}, daemon.now))
    cluster.play(10)
    description = cluster.node(1).mesh.peers()[name_of(idle)]
    cluster.play(45)
    assert name_of(idle) in cluster.node(1).mesh.neighbours
    assert cluster.node(1).mesh.peers()[name_of(idle)].version == description.version


def test_descriptions_bypass_a_failed_link_that_is_still_open() -> None:
    cluster = Cluster(3)
    cluster.play(CutLinks((1,), (3,)), 3)
    assert name_of(1) in cluster.node(3).mesh.neighbours
    assert cluster.node(3).mesh.peers()[name_of(1)] == cluster.node(1).mesh.peers()[name_of(1)]


def test_slow_daemons_notice_their_overload_and_fail_nobody_over() -> None:
    cluster = Cluster(5, **WIREGUARD)
    cluster.play(*(CpuDelay(host, 0.3) for host in (1, 2, 3)), Launch(1, "db", "db"), 35)
    assert [cluster.node(host).load.is_overloaded for host in (1, 4)] == [True, False]


def _lose_routes(cluster: Cluster, patch: pytest.MonkeyPatch) -> None:
    machine = cluster.world.machines[2]
    tables = machine.kernel.tables
    machine.kernel.tables = Tables(tables.self_id, tables.direct)


def _lose_routes_in_use(cluster: Cluster, patch: pytest.MonkeyPatch) -> None:
    cluster.play(Traffic(1, 2), 6)
    _lose_routes(cluster, patch)


def _lose_trees(cluster: Cluster, patch: pytest.MonkeyPatch) -> None:
    kernel = cluster.world.machines[2].kernel
    patch.setattr(kernel, "accepts", lambda *_: False)
    cluster.monitor.await_agreement()


def _ignore_gossip(cluster: Cluster, patch: pytest.MonkeyPatch) -> None:
    for method in ("gossip", "broadcast"):
        patch.setattr(GossipRouter, method, lambda *_: None)
    cluster.play(Launch(1, "db", "db"))


def _fail_over(cluster: Cluster, patch: pytest.MonkeyPatch) -> None:
    patch.setattr(Node, "failed", frozenset({name_of(2)}))


def _never_fail_over(cluster: Cluster, patch: pytest.MonkeyPatch) -> None:
    patch.setattr(Node, "reachable", frozenset({name_of(2)}))
    cluster.play(6, Crash(2, power=True))


def _ignore_requests(cluster: Cluster, patch: pytest.MonkeyPatch) -> None:
    patch.setattr(cluster.node(1).ipam, "allocate", lambda *_: None)
    cluster.play(Launch(1, "db", "db"))


def _relay_plaintext_without_key(cluster: Cluster, patch: pytest.MonkeyPatch) -> None:
    patch.setattr(SimulatedSleeve, "relays_plaintext", lambda sleeve, host: sleeve.secret_for(host) is None)
    cluster.play(CutLinks((1,), (3,)), 10, Crash(3))


def _exceed_idle_budget(cluster: Cluster, patch: pytest.MonkeyPatch) -> None:
    patch.setattr(promises, "IDLE_BYTES", 100)
    patch.setattr("stress.histories.monitor.MAX_COOLING", 20)
    cluster.monitor.await_idle_cost()


def _exceed_outage_budget(cluster: Cluster, patch: pytest.MonkeyPatch) -> None:
    patch.setattr(promises, "OUTAGE_PACKETS", 0.1)


BUGS: dict[Promise, Callable[[Cluster, pytest.MonkeyPatch], None]] = {
    Promise.REACHABILITY: _lose_routes,
    Promise.NAMES: _ignore_gossip,
    Promise.NO_FALSE_FAILOVER: _fail_over,
    Promise.UNINTERRUPTED_TRAFFIC: _lose_routes_in_use,
    Promise.FAILOVER: _never_fail_over,
    Promise.CONTAINERS_START: _ignore_requests,
    Promise.NO_PLAINTEXT: _relay_plaintext_without_key,
    Promise.AGREEMENT: _lose_trees,
    Promise.IDLE_COST: _exceed_idle_budget,
    Promise.OUTAGE_COST: _exceed_outage_budget,
}
IN_OTHER_TESTS = (
    Promise.UNIQUE_ADDRESSES,
    Promise.ISOLATED_NAMES,
    Promise.NAME_OWNER,
    Promise.POLICY_OWNER,
    Promise.ONE_COPY,
    Promise.NO_OUTDATED_COPY,
    Promise.OWNER_STARTS,
    Promise.PORT_OWNER,
)


@pytest.mark.parametrize(
    "promise",
    [promise for promise in Promise if promise not in IN_OTHER_TESTS],
    ids=lambda promise: promise.label,
)
def test_each_check_notices_a_bug(promise: Promise, monkeypatch: pytest.MonkeyPatch) -> None:
    cluster = Cluster(3, password=b"password")

    def run_with_bug() -> None:
        BUGS[promise](cluster, monkeypatch)
        cluster.play(7)

    with pytest.raises(Violation, match=f"^{promise.label}:"):
        run_with_bug()
