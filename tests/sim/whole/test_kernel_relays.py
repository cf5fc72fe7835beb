"""Hosts without a direct path speak WireGuard through the kernel of a relay."""

import pytest
from whole_clusters import WIREGUARD, Cluster, behind_symmetric_nat

from tulle.daemon.status.connections import path_reason
from tulle.datapath.relay_tables import RelayTables
from tulle.errors import BadMessage
from tulle.mesh.dialing import link_plan
from tulle.mesh.gossip.packed_message import pack
from tulle.mesh.wire_protocol import UnicastMessage
from tulle.node import kernel_relays
from tulle.sim.forwarding_walk import Walk
from tulle.sim.operations import (
    Crash,
    CutLinks,
    Heal,
    Operation,
    RestartRouter,
    Revoke,
    Stall,
    Start,
    Traffic,
)
from tulle.sim.settings import name_of

pytestmark = pytest.mark.slow


def relayed_cluster(hosts: int = 3, **settings: object) -> Cluster:
    """h2 and h3 have traffic, and all other hosts can relay."""
    cluster = Cluster(hosts, sites=behind_symmetric_nat(2, 3), **WIREGUARD, **settings)
    cluster.play(Traffic(2, 3), 20)
    assert kernel_relay(cluster)
    return cluster


def kernel_relay(cluster: Cluster) -> int | None:
    """The host whose kernel relays both directions between h2 and h3."""
    machines = cluster.world.machines
    walk = Walk([machine for machine in machines.values() if machine.powered])
    relay = walk.kernel_relay(machines[2], machines[3])
    return relay and relay.number


def reported_reasons(cluster: Cluster) -> str:
    nodes = cluster.node(2), cluster.node(3)
    return "\n".join(path_reason(node, view) for node in nodes for view in node.direct_paths())


def hosts_with_tables(cluster: Cluster) -> set[int]:
    machines = cluster.world.machines.values()
    return {machine.number for machine in machines if machine.kernel.wireguard.relay_tables != RelayTables()}


def lost_pings(cluster: Cluster, *steps: Operation | float) -> float:
    replies, clock = cluster.world.machines[2].kernel.ping_replies, cluster.world.clock
    before, began = replies.total(), clock.mono
    cluster.play(*steps)
    return round(2 * (clock.mono - began)) - (replies.total() - before)


@pytest.mark.gate
@pytest.mark.parametrize("host", [1, 2, 3])
def test_traffic_continues_without_a_daemon(host: int) -> None:
    cluster = relayed_cluster()
    assert not lost_pings(cluster, Crash(host), 2, Start(host), 40)
    assert not lost_pings(cluster, Crash(host), 320, Start(host), 40)
    assert not lost_pings(cluster, Stall(host, 90), 130)
    assert kernel_relay(cluster) == 1


def test_a_daemon_that_stalls_after_its_start_keeps_the_path() -> None:
    """On a busy machine, seconds can pass between the first echo reply and the new daemon's return to the
    mesh. A detour over the sleeve, which has no session yet, would lose frames."""
    cluster = relayed_cluster()
    clock, machines = cluster.world.clock, cluster.world.machines
    kernel, target, pings = machines[2].kernel, machines[3].kernel.tables.self_id, 100
    assert target is not None
    for milliseconds in range(10, 120, 12):  # from before the first echo reply, until the host is back
        cluster.play(Crash(2), 1, Start(2))
        clock.run_until(clock.mono + milliseconds / 1000)
        cluster.play(Stall(2, 5))
        clock.run_until(clock.mono + 4.99)
        before = kernel.ping_replies.total()
        for _ in range(pings):  # the monitor's two pings a second would miss a short gap
            kernel.ping(target)
            clock.run_until(clock.mono + 0.005)
        clock.run_until(clock.mono + 1)
        assert kernel.ping_replies.total() - before == pings, milliseconds


@pytest.mark.parametrize("order", [(1, 2, 3), (2, 3, 1), (3, 1, 2)], ids=str)
@pytest.mark.long
def test_traffic_continues_without_all_daemons(order: tuple[int, ...]) -> None:
    cluster = relayed_cluster()
    for operation in (*map(Crash, order), *map(Start, order)):
        assert not lost_pings(cluster, operation, 70), operation
    assert kernel_relay(cluster) == 1


@pytest.mark.parametrize("restarted", [(), (2,), (3,)], ids=str)
def test_another_relay_takes_over(restarted: tuple[int, ...]) -> None:
    cluster = relayed_cluster(4)
    for host in restarted:
        cluster.play(Crash(host), 1, Start(host), 3)
    failed = kernel_relay(cluster)
    assert lost_pings(cluster, Crash(failed, power=True), 15) <= 4
    assert {failed, kernel_relay(cluster)} == {1, 4}
    assert cluster.node(3).next_hop(name_of(2)) == name_of(kernel_relay(cluster))


@pytest.mark.long
def test_the_path_returns_after_reboots_and_new_addresses() -> None:
    cluster = relayed_cluster()
    for host in (1, 2, 3):
        cluster.play(Crash(host, power=True), 5, Start(host), 40)
        assert kernel_relay(cluster) == 1
    cluster.play(RestartRouter(1, new_address=True), 20)
    assert kernel_relay(cluster) == 1


def test_hosts_behind_nat_return_soon_after_their_relay_has_booted() -> None:
    """While it boots, its kernel refuses their connections, and it cannot dial them."""
    cluster = relayed_cluster()
    cluster.play(Crash(1), 90, Start(1), 4)
    assert len(cluster.node(1).mesh.neighbours) == 2


def test_a_direct_path_takes_over() -> None:
    cluster = Cluster(3, **WIREGUARD)
    cluster.play(CutLinks((2,), (3,)), Traffic(2, 3), 100)
    assert kernel_relay(cluster) == 1
    assert not lost_pings(cluster, Heal(), 300)
    assert cluster.path(2, 3) == [2, 3]
    assert not hosts_with_tables(cluster)


def test_an_idle_pair_has_no_path() -> None:
    cluster = Cluster(3, sites=behind_symmetric_nat(2, 3), **WIREGUARD)
    cluster.play(30)
    assert not hosts_with_tables(cluster)
    cluster.play(Traffic(2, 3), 3)
    assert kernel_relay(cluster) == 1
    cluster.world.traffic.clear()
    cluster.play(kernel_relays.IDLE_LIFETIME + kernel_relays.INQUIRY_INTERVAL + 30)
    assert not hosts_with_tables(cluster)


@pytest.mark.long
def test_a_partial_mesh_keeps_the_path() -> None:
    cluster = relayed_cluster(6, full_mesh_limit=5)
    assert not lost_pings(cluster, Crash(2), 3, Start(2), 45)
    assert kernel_relay(cluster)


def test_a_partial_mesh_keeps_the_links_of_the_relay(monkeypatch: pytest.MonkeyPatch) -> None:
    """The relay has opened them for its own traffic, which ends."""
    monkeypatch.setattr(link_plan, "KEEP_AFTER_TRAFFIC", 40.0)
    cluster = Cluster(7, full_mesh_limit=5, **WIREGUARD)
    cluster.play(CutLinks((2,), (3,)), 45, Traffic(1, 2), Traffic(1, 3), 8, Traffic(2, 3), 20)
    relay = kernel_relay(cluster)
    cluster.world.traffic.clear()
    assert not lost_pings(cluster, Traffic(2, 3), 100)
    assert kernel_relay(cluster) == relay == 1


@pytest.mark.parametrize(("operator", "revoked"), [(1, 3), (2, 1)])
def test_a_revoked_host_is_cut_off(operator: int, revoked: int) -> None:
    cluster = relayed_cluster()
    Revoke(operator, revoked, "another password").apply(cluster.world)
    cluster.world.clock.run_until(cluster.world.clock.mono + 1)
    assert hosts_with_tables(cluster).isdisjoint({operator, 2})


@pytest.mark.parametrize("older", [1, 2, 3])
def test_the_sleeve_stays_if_a_host_cannot_take_part(older: int) -> None:
    cluster = Cluster(3, sites=behind_symmetric_nat(2, 3), without_kernel_relays=(older,), **WIREGUARD)
    assert not lost_pings(cluster, Traffic(2, 3), 40)
    assert not hosts_with_tables(cluster)


@pytest.mark.gate
def test_the_sleeve_stays_if_the_relay_forwards_nothing(monkeypatch: pytest.MonkeyPatch) -> None:
    cluster = Cluster(3, sites=behind_symmetric_nat(2, 3), **WIREGUARD)
    monkeypatch.setattr(cluster.world.machines[1].kernel.wireguard, "second_leg", lambda *_: None)
    assert not lost_pings(cluster, Traffic(2, 3), 265)
    assert not hosts_with_tables(cluster), "the requests back off"
    assert reported_reasons(cluster).count("no full-size packets pass the kernel relay on h1") == 2
    monkeypatch.undo()
    assert not lost_pings(cluster, 25)
    assert "kernel relay" not in reported_reasons(cluster)
    assert kernel_relay(cluster) == 1


def test_the_relay_is_not_blamed_after_a_reboot() -> None:
    cluster = relayed_cluster()
    cluster.world.traffic.clear()
    cluster.play(20, Crash(3, power=True), 5, Start(3), 40)
    assert not kernel_relay(cluster)
    assert "kernel relay" not in reported_reasons(cluster)


def test_a_full_relay_keeps_its_clients(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(kernel_relays, "SLOTS", range(1, 3))
    cluster = Cluster(4, sites=behind_symmetric_nat(2, 3, 4), **WIREGUARD)
    cluster.play(Traffic(2, 3), 20, Traffic(3, 4), 20)
    assert kernel_relay(cluster) == 1
    assert hosts_with_tables(cluster) == {1, 2, 3}


def test_invalid_messages_change_nothing() -> None:
    cluster = Cluster(2, **WIREGUARD)
    channel, now = cluster.node(1).datapath._relays, cluster.world.clock.now
    for content in ([2, 7, 0, 1], [2, 7, 1, 128], [1], "text"):
        with pytest.raises(BadMessage):
            channel.receive("", pack(1, content), name_of(2), now)
    for peer in (-1, name_of(1), name_of(2), name_of(9)):
        for content in ([1, peer], [2, peer, 1, 2]):
            channel.receive("", pack(1, content), name_of(2), now)
    cluster.play(15)
    assert not hosts_with_tables(cluster)


def send_again(cluster: Cluster, sender: int, source: int, target: int, content: list[int]) -> None:
    """``sender`` repeats a message of ``source``, which may be another host."""
    mesh = cluster.node(sender).mesh
    link = mesh._links.up[name_of(target)]
    channel = kernel_relays.KernelRelays.name
    link.queue.add_message(UnicastMessage(channel, name_of(source), name_of(target), pack(1, content)))
    cluster.world.machines[sender].call(lambda: mesh._wake(link))


@pytest.mark.gate
@pytest.mark.parametrize("message", ["release", "own grant", "relay's grant"])
def test_a_repeated_message_ends_no_working_path(message: str) -> None:
    cluster = relayed_cluster(4)
    relay = kernel_relay(cluster)
    other = 5 - relay
    source, target, content = {
        "release": (3, relay, [4]),
        "own grant": (other, 3, [2, name_of(2), 7, 8]),
        "relay's grant": (relay, 3, [2, name_of(2), 7, 8]),
    }[message]
    send_again(cluster, other, source, target, content)
    assert not lost_pings(cluster, 2)
    assert kernel_relay(cluster) == relay
