"""``tulle cluster encrypt`` encrypts a running unauthenticated cluster."""

import json
import signal
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from http.client import HTTPException

import pytest

from e2e.weave_lab import dialled, weave_peer
from lab import Lab, Mode, wait_until
from lab.container import PingStream
from lab.host import Host
from lab.wiretap import Wiretap
from tulle.core.node.rpc import GOSSIP_WAIT

pytestmark = pytest.mark.mode(Mode.UNAUTHENTICATED)

MARK = b"readable by all!"


def are_closed(hosts: list[Host]) -> bool:
    """Whether these hosts are connected encrypted, and have one password."""
    try:
        encrypted = min(host.view("connections").count(" established encrypted ") for host in hosts)
        return (
            encrypted >= len(hosts) - 1
            and len({(host.state / "password").read_text() for host in hosts}) == 1
        )
    except OSError, HTTPException, AssertionError:  # a daemon starts again
        return False


def wait_closed(hosts: list[Host]) -> None:
    wait_until(lambda: are_closed(hosts), 90, "all are in the encrypted cluster")


def knows(host: Host, all_hosts: list[Host]) -> bool:
    """Whether a host could encrypt the cluster with all of these. It then remembers their keys."""
    said = str(host.refuses("cluster", "encrypt"))
    return "cannot be members" not in said and all(one.short in said for one in all_hosts)


def can_be_read(host: Host, stream: PingStream) -> bool:
    """Whether others can read the next pings of this host."""
    answers = stream.replies
    with Wiretap(host, "eth0") as wire:
        wait_until(lambda: stream.replies > answers + 20, what="pings")
    return wire.heard(MARK)


def test_a_cluster_is_encrypted_while_containers_communicate(lab: Lab) -> None:
    """Nobody else can join afterwards, and a host that was off follows."""
    hosts = one, two, off = lab.cluster(3)
    boxes = [host.container("box") for host in hosts]
    addresses = [host.attach(box).ip for host, box in zip(hosts, boxes, strict=True)]
    # After the IPAM bootstrap, which can give a range to a host that leaves at the same moment.
    former = lab.host()
    former.launch(one)
    wait_until(
        lambda: former.short in str(one.refuses("cluster", "encrypt")), what="it would become a member"
    )
    former.tulle("cluster", "leave")
    wait_until(lambda: boxes[0].pings(addresses[1]), what="a ping")
    wait_until(lambda: f"{off.short}" in str(one.refuses("cluster", "encrypt")), what="all are ready")
    wait_until(
        lambda: "off, follows" not in str(one.refuses("cluster", "encrypt")),
        what="a host that has left is no member",
    )
    assert "--yes encrypts the cluster" in str(one.refuses("cluster", "encrypt"))
    assert "there is no peer nobody" in str(one.refuses("cluster", "encrypt", "--yes", "--without", "nobody"))
    assert one.short in str(off.refuses("cluster", "encrypt")), "it knows the others now"
    off.stop()
    stream = boxes[0].ping_stream(addresses[1], lab.directory / "pings", MARK)
    wait_until(lambda: stream.replies > 5, what="pings")
    assert "is encrypted" in one.tulle("cluster", "encrypt", "--yes")
    wait_closed([one, two])
    wait_until(lambda: not can_be_read(one, stream), what="encrypted pings")
    sent, answered = stream.stop()
    assert sent - answered <= 1
    assert "is encrypted already" in str(two.refuses("cluster", "encrypt", "--yes"))
    assert "outdated" in one.view("members"), "the host that is off is a member, too"

    stranger = lab.host()
    stranger.launch(one)
    wait_until(lambda: "the peer uses a password" in stranger.view("connections"), what="it is refused")
    off.relaunch()
    wait_closed([*hosts])
    wait_until(lambda: boxes[2].pings(addresses[0]), what="a ping from the host that was off")


def test_a_host_that_was_off_gets_the_trusted_subnets(lab: Lab) -> None:
    hosts = one, off = lab.cluster(2)
    wait_until(lambda: knows(off, hosts) and knows(one, hosts), what="they know each other")
    off.stop()
    wait_until(lambda: "off, follows" in str(one.refuses("cluster", "encrypt")), what="it is known to be off")
    one.tulle("cluster", "encrypt", "--yes", "--trusted-subnets", "10.99.0.0/24")
    off.relaunch()
    # A command, unlike a request, only fails while the daemon restarts.
    wait_until(lambda: off.json("report")["Router"]["Encryption"], 60, "it follows")
    assert off.report()["Router"]["TrustedSubnets"] == ["10.99.0.0/24"]
    wait_until(lambda: "unencrypted fastdp" in " ".join(off.view("connections").split()), 60)


def test_both_sides_of_a_partition_are_encrypted(lab: Lab) -> None:
    one, two, other = lab.cluster(3)
    for host in (one, two, other):
        host.attach(host.container("box"))
    for host in (one, two, other):
        wait_until(lambda host=host: knows(host, [one, two, other]), what=f"{host.short} knows the others")
    lab.partition([one, two], [other])
    wait_until(lambda: " established " not in other.view("connections"), 60, "the partition is noticed")
    for host in (other, one):
        host.tulle("cluster", "encrypt", "--yes")
    wait_closed([one, two])
    lab.heal()
    wait_closed([one, two, other])


@pytest.mark.parametrize("victim", [0, 1], ids=["the first host", "another host"])
def test_a_daemon_is_killed_meanwhile(lab: Lab, victim: int) -> None:
    """Either all stay in the unauthenticated cluster, or all are in the encrypted cluster."""
    hosts = lab.cluster(3)
    for host in hosts:
        host.attach(host.container("box"))
    wait_until(
        lambda: hosts[2].short in str(hosts[0].refuses("cluster", "encrypt")),
        what="the hosts know each other",
    )
    command = hosts[0].start_tulle("cluster", "encrypt", "--yes")
    killed = hosts[victim]
    killed.kill()
    command.kill()
    killed.relaunch()
    wait_until(lambda: are_closed(hosts) or are_open(hosts), 120, "the hosts are in one network")


def test_a_host_that_is_killed_just_after_it_has_joined_follows(lab: Lab) -> None:
    """It has saved nothing yet that it saves with a delay."""
    one, late = lab.make_hosts(2)
    one.launch()
    late.launch(one)

    def members() -> int:
        return len(json.loads(one.http("POST", "/lock", {"preview": True})[1])["members"])

    wait_until(lambda: members() == 2, what="it is known")
    late.kill()
    wait_until(lambda: "off, follows" in str(one.refuses("cluster", "encrypt")), what="it is known to be off")
    one.tulle("cluster", "encrypt", "--yes")
    late.relaunch()
    wait_closed([one, late])


def are_open(hosts: list[Host]) -> bool:
    try:
        return all(host.kernel_transports().count("fastdp") == len(hosts) - 1 for host in hosts)
    except OSError, HTTPException:  # a daemon starts again
        return False


def test_a_host_that_cannot_be_reached_over_udp_is_reported(lab: Lab) -> None:
    """Without --force nothing happens. Somebody who is left out cannot follow."""
    one, two, guest = lab.make_hosts(3)
    # Before the start: the daemons trust a path for a while after it has worked.
    lab.switch.rules(f"ether type ip ip saddr {two.address} udp dport 6783 drop")
    one.launch()
    for host in (two, guest):
        host.launch(one)
    lab.wait_connected([one, two, guest])
    refused = str(one.refuses("cluster", "encrypt", "--yes"))
    assert f"UDP port 6783 must be open, and is not between {one.short} and {two.short}" in refused
    assert "--force" in refused
    lab.switch.rules()
    wait_until(lambda: "6783" not in str(one.refuses("cluster", "encrypt")), what="the port is open again")
    one.tulle(
        "cluster",
        "encrypt",
        "--yes",
        "--force",
        "--without",
        guest.short,
        "--trusted-subnets",
        "10.99.0.0/16",
    )
    wait_until(lambda: lab.sees_all(one, [two]), 60, "both daemons have restarted")
    two.wait_ready()  # it connects to its peers before it opens its control socket
    wait_until(lambda: "unencrypted fastdp" in two.view("connections"), 60, "unencrypted in trusted subnets")
    wait_until(lambda: "the peer uses a password" in guest.view("connections"), what="the guest is refused")
    names = [line.split()[0] for line in one.view("members").splitlines()]
    assert names == [one.short, two.short]


def test_a_host_behind_a_relay_becomes_a_member_and_weave_net_does_not(lab: Lab) -> None:
    one, relay, far, theirs = lab.make_hosts(4)
    lab.cut(one, far)
    relay.launch()
    for host in (one, far):
        host.launch(relay)
    box, address = one.container("box"), far.attach(far.container("box")).ip
    one.attach(box)
    assert box.pings(address)
    with weave_peer(theirs) as peer:
        dialled(peer, theirs, one)
        wait_until(lambda: peer.established, what="the peer of Weave Net is connected")
        wait_until(lambda: "original: " in str(one.refuses("cluster", "encrypt")), what="it is named")
        assert "--force" in str(one.refuses("cluster", "encrypt", "--yes"))
        wait_until(
            lambda: one.tulle("cluster", "encrypt", "--yes", "--without", "original"),
            60,
            "the network is closed",
        )
    wait_until(lambda: "encrypted end to end" in one.view("connections"), 90, "the relay cannot read")
    assert box.pings(address)
    names = {line.split()[0] for line in one.view("members").splitlines()}
    assert names == {one.short, relay.short, far.short}


def test_the_preview_waits_for_a_host_that_has_just_connected(lab: Lab) -> None:
    one, late = lab.make_hosts(2)
    one.launch()
    late.begin_launch(one)

    def is_a_member() -> bool:
        began = time.monotonic()
        preview = json.loads(one.http("POST", "/lock", {"preview": True})[1])
        if preview["outside"] and time.monotonic() - began < GOSSIP_WAIT:  # a busy machine may need longer
            pytest.fail(f"it has not waited: {preview['outside']}")
        return len(preview["members"]) == 2

    wait_until(is_a_member, what="it would become a member")


def test_a_connected_host_without_a_route_is_not_overlooked(lab: Lab) -> None:
    """Every host is in this state for a moment after it connects. Weave Net without UDP stays in it."""
    one, theirs = lab.make_hosts(2)
    one.launch()
    lab.switch.rules("ether type ip ip protocol udp drop")
    with weave_peer(theirs) as peer:
        dialled(peer, theirs, one)
        wait_until(lambda: "original: " in str(one.refuses("cluster", "encrypt")), what="it is named")
        assert "would be left outside: original" in str(one.refuses("cluster", "encrypt", "--yes"))
    assert not one.report()["Router"]["Encryption"]


def test_a_host_whose_route_returns_during_the_survey_is_a_member(lab: Lab) -> None:
    hosts = one, returning, slow = lab.cluster(3)
    wait_until(lambda: knows(one, hosts), what="it has all keys")
    lab.switch.rules(f"ether type ip ip saddr {returning.address} ip protocol udp drop")
    wait_until(lambda: "off, follows" in str(one.refuses("cluster", "encrypt")), 60, "it has no route")
    slow.freeze()  # the survey then lasts until its timeout
    with ThreadPoolExecutor() as pool:
        response = pool.submit(one.http, "POST", "/lock", {"preview": True}, timeout=60)
        time.sleep(GOSSIP_WAIT + 1)  # until the survey has begun without it
        lab.switch.rules()
    slow.thaw()
    assert returning.short in [member["nickname"] for member in json.loads(response.result()[1])["members"]]


@pytest.mark.gate
def test_a_host_that_was_off_admits_no_host_that_was_left_out(lab: Lab) -> None:
    hosts = one, off, guest = lab.cluster(3)
    for host in hosts:
        wait_until(lambda host=host: knows(host, hosts), what=f"{host.short} knows the others")
    off.kill()
    wait_until(lambda: "off, follows" in str(one.refuses("cluster", "encrypt")), what="it is known to be off")
    one.tulle("cluster", "encrypt", "--yes", "--without", guest.short)
    off.relaunch()
    wait_closed([one, off])
    time.sleep(3)  # the guest tries its key twice a second
    assert not guest.report()["Router"]["Encryption"]
    assert guest.short not in one.view("members").split()


@pytest.mark.gate
def test_an_empty_option_ends_the_trusted_subnets_of_the_command(lab: Lab) -> None:
    (host,) = lab.cluster(1)
    host.tulle("cluster", "encrypt", "--yes", "--trusted-subnets", "10.99.0.0/16")
    host.stop()
    host.launch("--trusted-subnets", "")
    assert not host.report()["Router"]["TrustedSubnets"]


@pytest.mark.parametrize("number", [signal.SIGHUP, signal.SIGKILL], ids=["SIGHUP", "SIGKILL"])
@pytest.mark.parametrize("step", ["INFO stopping", "is ready on port"], ids=["stopping", "restarted"])
def test_the_daemons_finish_without_the_command(lab: Lab, number: signal.Signals, step: str) -> None:
    hosts = one, _ = lab.cluster(2)
    before = one.log.read_text().count(step)
    command = one.start_tulle("cluster", "encrypt", "--yes")
    wait_until(lambda: one.log.read_text().count(step) > before, 60, "the daemon restarts")
    command.send_signal(number)
    wait_closed(hosts)


def test_a_request_that_is_abandoned_before_all_hosts_agree_can_be_repeated(lab: Lab) -> None:
    hosts = one, two = lab.cluster(2)
    two.freeze()
    with pytest.raises(TimeoutError):
        one.http("POST", "/lock", {}, timeout=1)
    assert not one.report()["Router"]["Encryption"]
    two.thaw()
    wait_until(lambda: one.tulle("cluster", "encrypt", "--yes"), 90, "the repeated command")
    wait_closed(hosts)


def test_a_host_that_leaves_before_its_restart_stays_gone(lab: Lab) -> None:
    def leaves_in_time() -> Host | None:
        (host,) = lab.cluster(1)
        assert host.http("POST", "/lock", {})[0] == 200
        with suppress(OSError, HTTPException):
            if host.http("POST", "/reset")[0] < 300:
                return host
        return None

    host = wait_until(leaves_in_time, 120, "a request arrives before the restart")
    assert host.process.wait(60) == 0
    assert not (host.state / "tulle.db").exists()
