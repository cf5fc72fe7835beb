"""A daemon may die at any moment: containers keep talking, and the next daemon takes over what it finds."""

import socket
import threading
import time
from contextlib import ExitStack

import pytest
from reported import forget_peers, saved_peers

from lab import Host, Lab, Mode, receive_all, wait_until
from testlib.families import also_over_ipv6
from tulle.mesh.outages import NOTICE, RESTART

pytestmark = pytest.mark.mode(Mode.KERNEL_PATH)  # traffic must flow while a daemon is down

SO_RCVBUFFORCE = 33
"""Not in Python's socket module."""


def attached(host: Host) -> set[str]:
    return {line.strip() for line in host.tulle("ps").splitlines() if line.strip()}


def test_traffic_goes_on_without_the_daemon(lab: Lab) -> None:
    one, two = lab.cluster(2)
    here, there = one.container("a"), two.container("b")
    one.attach(here)
    theirs = two.attach(there).ip
    wait_until(lambda: here.pings(theirs), what="a ping across")
    stream = here.ping_stream(theirs, lab.directory / "ping.log")
    wait_until(lambda: stream.replies > 3)
    one.kill()
    before = stream.replies
    wait_until(lambda: stream.replies > before + 60, what="answers with one daemon dead")
    two.kill()
    before = stream.replies
    wait_until(lambda: stream.replies > before + 60, what="answers with both daemons dead")
    one.relaunch()
    two.relaunch()
    lab.wait_connected([one, two])
    before = stream.replies
    wait_until(lambda: stream.replies > before + 40, what="answers with new daemons")
    sent, answered = stream.stop()
    assert answered >= sent - 2


def neighbours(observer: Host, host: Host) -> set[str]:
    """The hosts to which this one is connected, as another one knows."""
    peers = {peer["NickName"]: peer["Connections"] for peer in observer.report()["Router"]["Peers"]}
    return {link["NickName"] for link in peers[host.short]}


def all_listen(host: Host, group: str, hosts: list[Host]) -> bool:
    lines = [line for line in host.view("groups").splitlines() if line.startswith(group)]
    return bool(lines) and all(other.short in lines[0] for other in hosts)


def test_no_multicast_is_lost_when_a_daemon_exits(lab: Lab) -> None:
    """Neither from its host nor to it, though its neighbours notice one after the other."""
    hosts = lab.cluster(3)
    boxes = [host.container("box") for host in hosts]
    for host, box in zip(hosts, boxes, strict=True):
        host.attach(box)
    group, sent = ("239.1.2.3", 5000), []
    with ExitStack() as stack:
        receivers = [stack.enter_context(box.join(*group)) for box in boxes]
        senders = [stack.enter_context(box.multicast_sender()) for box in boxes[:2]]
        for receiver in receivers:
            receiver.setsockopt(socket.SOL_SOCKET, SO_RCVBUFFORCE, 1 << 24)
        for host in hosts:
            wait_until(lambda host=host: all_listen(host, group[0], hosts), what="all know who listens")
        for box in boxes[:2]:
            wait_until(lambda box=box: box.reaches(group, *receivers), what="the kernels know it too")
        ending = threading.Thread(target=hosts[0].stop)
        ending.start()
        left = 200
        while left:
            for number, sender in enumerate(senders):
                sent.append(f"{number}-{len(sent):05}".encode())
                sender.sendto(sent[-1], group)
            time.sleep(0.005)
            left -= not ending.is_alive()
        heard = receive_all(receivers, enough=lambda payloads: len(payloads) >= len(sent))
    assert hosts[0].process is None
    assert [sorted(payloads) for payloads in heard] == [sorted(sent)] * 3


@pytest.mark.smoke("core")
@also_over_ipv6
def test_a_new_daemon_takes_over_without_losing_a_packet(lab: Lab) -> None:
    hosts = lab.cluster(3)
    boxes = [host.container("box") for host in hosts]
    addresses = [host.attach(box).ip for host, box in zip(hosts, boxes, strict=True)]
    wait_until(lambda: all(boxes[0].pings(address) for address in addresses), what="pings across")
    streams = [boxes[0].ping_stream(address, lab.directory / f"{address}.log") for address in addresses[1:]]
    wait_until(lambda: all(stream.replies > 3 for stream in streams))
    hosts[0].kill()
    hosts[0].relaunch()
    lab.wait_connected(hosts, 90)
    before = streams[0].replies
    wait_until(lambda: streams[0].replies > before + 20, what="answers by the new tables")
    for sent, answered in [stream.stop() for stream in streams]:
        assert answered >= sent - 1  # the last one may be in flight


def test_a_daemon_is_killed_during_an_attach(lab: Lab) -> None:
    one, two = lab.cluster(2)
    others = {two.attach(two.container(f"other{number}")).ip for number in range(3)}
    boxes = [one.container(f"box{number}") for number in range(8)]
    under_way = [one.start_tulle("container", "attach", box.reference) for box in boxes]
    wait_until(lambda: any(box.addresses() for box in boxes), what="the first one has an address")
    one.kill()
    for process in under_way:
        process.communicate(timeout=90)
    told = {box: box.addresses() for box in boxes}
    one.relaunch()
    addresses = [one.attach(box).ip for box in boxes]
    assert len({*addresses, *others}) == len(boxes) + len(others)
    for box in boxes:
        assert set(told[box]) <= set(box.addresses()), "what a container had, it keeps"


def test_kill_and_restart_keep_addresses_and_names(lab: Lab) -> None:
    one, two = lab.cluster(2)
    address = one.attach(one.container("kept"), "--hostname", "kept").ip
    wait_until(lambda: two.knows("kept") == {address})
    before = attached(one)
    one.kill()
    one.relaunch()
    assert attached(one) == before
    wait_until(lambda: one.knows("kept") == {address}, what="the name is back here")
    wait_until(lambda: two.knows("kept") == {address}, what="the name is back there")
    assert one.attach(one.container("new")).ip != address


def test_names_stay_known_when_several_daemons_are_away(lab: Lab) -> None:
    """One is killed, another one restarts meanwhile; then all restart at the same moment."""
    one, two, three = hosts = lab.cluster(3)
    client = one.container("client")
    one.attach(client)
    address = three.attach(three.container("db")).ip
    name = f"{three.short}-db"
    three.tulle("dns", "add", address, "-h", f"{name}.tulle.internal")
    for host in (one, two):
        wait_until(lambda: host.knows(name) == {address}, what="the name is known")  # noqa: B023
    wait_until(lambda: saved_peers(one) == 2, what="it has saved where the others are")
    three.kill()
    one.stop()
    one.relaunch()
    assert client.resolve(name) == [address]
    time.sleep(1.5 * RESTART)
    assert client.resolve(name) == [address], "its containers still run"
    wait_until(lambda: f"({three.short}) does not run; its containers continue" in one.view("status"))
    three.relaunch()
    lab.wait_connected(hosts)
    for host in hosts:
        host.stop()
    one.relaunch()
    assert client.resolve(name) == [address]
    three.relaunch()
    three.tulle("dns", "rm", address, "-h", f"{name}.tulle.internal")
    wait_until(lambda: not client.resolve(name), what="the name is gone")


def test_a_rebooted_host_reaches_a_host_without_a_daemon(lab: Lab) -> None:
    """The others know where it is, and what its containers are called."""
    one, two, three = lab.cluster(3)
    served = three.container("db")
    address = three.attach(served, "--hostname", "db").ip
    witness = two.container("witness")
    two.attach(witness)
    one.reboot()
    forget_peers(one)
    three.kill()
    one.relaunch()
    client = one.container("client")
    own = one.attach(client).ip
    assert witness.pings(address), "the others still reach it"
    wait_until(lambda: client.pings(address), what="the rebooted host reaches it, too")
    wait_until(lambda: client.resolve("db.tulle.internal") == [address], what="its names are known")
    assert served.pings(own)


def test_a_rebooted_host_announces_no_dead_container(lab: Lab) -> None:
    """Both daemons end, so that the second host resolves only what the first one announces anew."""
    one, two = lab.cluster(2)
    dead = one.container("dead")
    one.attach(dead, "--hostname", "web")
    survivor = one.attach(one.container("survivor"), "--hostname", "web").ip
    of_docker = "/name/docker:0123456789abcdef/10.32.0.250?fqdn=web.tulle.internal"  # as the driver stores it
    assert one.http("PUT", of_docker)[0] == 204
    wait_until(lambda: len(two.knows("web")) == 3)
    two.kill()
    one.reboot()
    dead.delete()
    wait_until(lambda: one.run("ip", "link", "show").stdout.count("tulle/2 ") == 1, what="one veth is left")
    two.relaunch()
    one.begin_launch(two)
    deadline = time.monotonic() + 60
    while not (announced := two.knows("web")) and time.monotonic() < deadline:
        pass  # a pause could miss the first announcement
    assert announced == {survivor}


def test_a_restarted_daemon_finds_the_relay_to_a_host_without_a_daemon(lab: Lab) -> None:
    one, two, three = hosts = lab.cluster(3)
    client = one.container("client")
    one.attach(client)
    address = three.attach(three.container("db")).ip
    for host in hosts:
        wait_until(lambda: saved_peers(host) == 2, what="it has saved where the others are")  # noqa: B023
    lab.cut(one, three)
    wait_until(lambda: neighbours(two, one) == neighbours(two, three) == {two.short}, what="both gave up")
    wait_until(lambda: client.pings(address), what="frames take a relay")
    three.kill()
    time.sleep(2 * NOTICE)
    assert client.pings(address)
    one.stop()
    one.relaunch()
    lab.wait_connected([one, two])
    wait_until(lambda: client.pings(address), what="frames take the relay again")


@pytest.mark.mode(Mode.BARE)  # make test-kernels checks plain VXLAN with this
def test_stop_leaves_the_data_path_up(lab: Lab) -> None:
    one, two = lab.cluster(2)
    here, there = one.container("a"), two.container("b")
    one.attach(here)
    theirs = two.attach(there).ip
    wait_until(lambda: here.pings(theirs))
    one.stop()
    assert here.pings(theirs)
    assert not one.socket_path.exists() or one.refuses("status")


def test_a_container_that_vanished_meanwhile_is_forgotten(lab: Lab) -> None:
    (one,) = lab.cluster(1)
    gone, kept = one.container("gone"), one.container("kept")
    one.attach(gone)
    one.attach(kept)
    one.kill()
    gone.delete()
    one.relaunch()
    wait_until(lambda: gone.name not in one.view("ps"), 90, "the address is free again")
    assert kept.name in one.tulle("ps")
    assert gone.name not in one.tulle("status", "dns")


def test_a_frozen_daemon_does_not_stop_the_others(lab: Lab) -> None:
    one, two, three = lab.cluster(3)
    one.attach(one.container("first"))
    three.freeze()
    try:
        here, there = one.container("a"), two.container("b")
        one.attach(here)
        theirs = two.attach(there).ip
        wait_until(lambda: here.pings(theirs), what="the other two go on")
    finally:
        three.thaw()


def test_resume_finds_the_peers_of_the_last_run(lab: Lab) -> None:
    one, two = lab.cluster(2)
    two.stop()
    two.launch("--resume")
    lab.wait_connected([one, two])


def test_hosts_without_configured_peers_find_each_other_again(lab: Lab) -> None:
    one, two = lab.cluster(2)
    for host in (one, two):
        wait_until(lambda: saved_peers(host) == 1, what="it has saved where the other one is")  # noqa: B023
    one.stop()
    two.stop()
    one.launch()
    two.launch()
    lab.wait_connected([one, two])
    assert one.view("targets") == two.view("targets") == ""
