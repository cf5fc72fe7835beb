"""Hosts without a direct path speak WireGuard through the kernel of a relay."""

import re
import secrets

import pytest

from e2e.releases import released_host
from e2e.wireguard_lab import FULL_SIZE, transports
from lab import Host, Lab, probe, wait_until
from lab.nat import Kind, Nat
from lab.wiretap import Wiretap
from tulle.host.wireguard.device import is_available

pytestmark = [
    pytest.mark.wireguard,
    pytest.mark.skipif(not is_available(), reason=f"{probe.KERNEL_LACKS} WireGuard"),
]


def uses_kernel_relay(host: Host) -> bool:
    return any(
        path["Via"] and path["Attrs"].get("name") == "wireguard"
        for path in host.report()["Router"]["Shortcuts"]
    )


def has_relay_rules(host: Host) -> bool:
    return "tulle-relay" in host.run("nft", "list", "tables").stdout


def launch(hub: Host, *others: Host) -> None:
    hub.launch()
    for host in others:
        host.begin_launch(hub)
    for host in others:
        host.wait_ready()


def test_a_relay_between_symmetric_nats_needs_no_daemon(lab: Lab) -> None:
    hub = lab.host("hub")
    left, right = (
        Nat(lab, f"home{number}", number, Kind.SYMMETRIC).host(name)
        for number, name in enumerate(("left", "right"), 1)
    )
    launch(hub, left, right)
    here = left.container("box")
    own_address = left.attach(here).ip
    address = right.attach(right.container("box")).ip
    wait_until(lambda: here.pings(address) and uses_kernel_relay(left) and uses_kernel_relay(right), 90)
    assert "over hub, encrypted end to end" in left.view("connections")
    assert "relay hub" in left.tulle("host", "ls")
    wait_until(
        lambda: re.search(r"wireguard, .*; relayed by hub", left.tulle("trace", own_address, address)),
        interval=1,
    )

    hub.kill()
    wait_until(
        lambda: "(right) cannot be reached" in left.view("status"), what="no claim that it has stopped"
    )
    for host in (left, right):
        host.kill()
    marker = secrets.token_bytes(16)
    with Wiretap(hub, "eth0") as wire, Wiretap(hub, "tulle-wg") as decrypted:
        here.run(
            "ping", "-c", "5", "-i", "0.2", "-s", str(FULL_SIZE), "-M", "do", "-p", marker.hex(), str(address)
        )
        wait_until(lambda: sum(len(frame) > FULL_SIZE for frame in wire.frames) >= 5)
        assert not wire.heard(marker)
        assert not decrypted.heard(marker)

    for host in (hub, left):  # without the third daemon, the sleeve cannot help
        host.relaunch()
        wait_until(lambda: here.pings(address), what="a ping through the adopted tables")
    hub.run("nft", "delete", "table", "ip", "tulle-relay")
    wait_until(lambda: has_relay_rules(hub) and here.pings(address), what="a repaired table")

    hub.tulle("host", "revoke", right.short, "--force")
    wait_until(lambda: not has_relay_rules(hub) and not has_relay_rules(left), what="the end of the path")
    assert not here.pings(address, wait=1)


def test_a_direct_path_replaces_the_relay(lab: Lab) -> None:
    hub, left, right = hosts = lab.make_hosts(3)
    lab.cut(left, right)
    launch(hub, left, right)
    here = left.container("box")
    left.attach(here)
    address = right.attach(right.container("box")).ip
    wait_until(lambda: here.pings(address) and uses_kernel_relay(left) and uses_kernel_relay(right), 90)

    lab.heal()
    wait_until(lambda: here.pings(address) and not any(map(has_relay_rules, hosts)), 90, "a direct path")
    lab.wait_connected(hosts)
    for host in (left, right):
        wait_until(lambda host=host: transports(host) == {"wireguard"}, 60)  # type: ignore[misc]
    lab.partition([hub], [left, right])
    wait_until(lambda: here.pings(address), what="a ping without the relay")


def test_an_upgrade_and_a_downgrade_lose_no_direct_or_relayed_packet(lab: Lab) -> None:
    hub, left, right = hosts = [released_host(lab) for _ in range(3)]
    lab.cut(left, right)
    launch(hub, left, right)
    here = left.container("box")
    left.attach(here)
    addresses = [host.attach(host.container("box")).ip for host in (hub, right)]

    def needs_no_daemon() -> bool:
        is_relayed = all(map(here.pings, addresses)) and uses_kernel_relay(left) and uses_kernel_relay(right)
        return is_relayed and all(transports(host) == {"wireguard"} for host in hosts)

    wait_until(needs_no_daemon, 90)
    streams = [here.ping_stream(address, lab.directory / f"{address}.log") for address in addresses]
    lost_so_far = []
    for upgraded in (True, False):
        for host in (left, hub):
            host.stop()
            host.upgraded = upgraded
            host.relaunch()
            wait_until(needs_no_daemon, 90)
            lost_so_far.append(f"{host.short} {upgraded=}: {[stream.lost for stream in streams]}")
    lost = [sent - answered for sent, answered in (stream.stop() for stream in streams)]
    assert lost == [0, 0], "\n".join([*lost_so_far, *(stream.describe_losses() for stream in streams)])
