"""Rare conditions: colliding short ids, clock jumps, and a relay whose daemon is frozen."""

import os
import socket
import struct
from collections.abc import Mapping

import pytest

from lab import Host, Lab, Mode, wait_until
from lab.mode import PASSWORD
from tulle.datapath.tables import ShortId
from tulle.host.dns.redirect_rules import RENEWED
from tulle.host.dns.redirects import RENEWAL_INTERVAL
from tulle.host.firewall.ruleset import REDIRECTED_DNS
from tulle.host.state.store import Store
from tulle.node.records import short_id_record

SHORT_ID = 7
ALL_FRAMES = socket.htons(3)
DAY, YEAR = 86_400, 365 * 86_400
JUMPING_CLOCK = """
import time
true_time = time.time
time.time = lambda: true_time() + float(open("{offset}").read() or 0)
"""


def give_short_id(host: Host) -> None:
    """Have the host begin with the short id that the others begin with too."""
    store = Store(host.state / "tulle.db")
    store.commit([short_id_record(ShortId(SHORT_ID))])
    store.close()


def short_ids(hosts: list[Host]) -> list[Mapping[str, int]]:
    """Who has which short id, as each of the hosts sees it."""
    return [{peer["Name"]: peer["ShortID"] for peer in host.report()["Router"]["Peers"]} for host in hosts]


@pytest.mark.mode(Mode.UNAUTHENTICATED)  # the kernel relays plain VXLAN
def test_three_hosts_with_one_short_id_and_a_relay_that_is_frozen(lab: Lab) -> None:
    one, two, three = hosts = lab.make_hosts(3)
    lab.cut(one, three)
    for number, host in enumerate(hosts, start=1):
        give_short_id(host)
        host.begin_launch("--name", f"::{number}", *([two] if host is not two else []))
    for host in hosts:
        host.wait_ready()
    here, there = one.container("a"), three.container("b")
    one.attach(here)
    theirs = three.attach(there).ip
    wait_until(lambda: here.pings(theirs), what="a ping by way of the second host")
    wait_until(
        lambda: all(
            view == short_ids([one])[0] and len(set(view.values())) == 3 for view in short_ids(hosts)
        ),
        what="three short ids that all know",
    )
    assert short_ids([one])[0]["00:00:00:00:00:01"] == SHORT_ID

    two.freeze()
    try:
        assert here.pings(theirs, count=25), "the kernel relays without its daemon"
    finally:
        two.thaw()
    late = three.attach(three.container("late"), "--hostname", "late").ip
    wait_until(lambda: one.knows("late") == {late}, what="names come through again")
    wait_until(lambda: here.pings(late), what="a ping of what came later")


@pytest.mark.slow
def test_containers_keep_their_dns_rules_when_a_new_host_takes_the_short_id(lab: Lab) -> None:
    old, new = lab.make_hosts(2)
    give_short_id(old)
    give_short_id(new)
    old.launch("--password", PASSWORD, "--name", "::2")
    container = old.container("web")
    old.attach(container)

    def source_port_of_next_renewal() -> int:
        with container.inside(lambda: socket.socket(socket.AF_PACKET, socket.SOCK_DGRAM, ALL_FRAMES)) as tap:
            tap.settimeout(3 * RENEWAL_INTERVAL)
            while True:
                destination, source_port, port = struct.unpack_from("!4sHH", tap.recv(2048), 16)
                if (destination, port) == (socket.inet_aton("255.255.255.255"), RENEWED):
                    return source_port

    assert source_port_of_next_renewal() == REDIRECTED_DNS
    new.launch("--password", PASSWORD, "--name", "::1", old)
    wait_until(lambda: short_ids([old])[0]["00:00:00:00:00:02"] != SHORT_ID, what="another short id")
    assert source_port_of_next_renewal() == REDIRECTED_DNS


def test_the_daemon_has_precedence_over_containers(lab: Lab) -> None:
    host = lab.host()
    host.launch()
    process = int(host.report()["Pid"])
    assert os.getpriority(os.PRIO_PROCESS, process) < os.getpriority(os.PRIO_PROCESS, 0)


def test_a_clock_that_jumps_changes_nothing(lab: Lab, monkeypatch: pytest.MonkeyPatch) -> None:
    """The wall clock of one host jumps a day ahead, then a year back."""
    one, two = lab.make_hosts(2)
    offset = one.directory / "offset"
    offset.write_text("0")
    (one.directory / "sitecustomize.py").write_text(JUMPING_CLOCK.format(offset=offset))
    ordinary = one.environment()
    monkeypatch.setattr(one, "environment", lambda: ordinary | {"PYTHONPATH": str(one.directory)})
    two.launch()
    one.launch(two)
    monkeypatch.setattr(one, "environment", lambda: ordinary)
    lab.wait_connected([one, two])
    ended = [host.report()["Router"]["TerminationCount"] for host in (one, two)]
    for jump in (DAY, -YEAR):
        offset.write_text(str(jump))
        box = one.container(f"box{abs(jump)}")
        address = one.attach(box, "--hostname", "here").ip
        wait_until(lambda address=address: two.knows("here") == {address}, what="the name is known there")
        far = two.container(f"far{abs(jump)}")
        other = two.attach(far, "--hostname", "there").ip
        wait_until(lambda other=other: one.knows("there") == {other}, what="and the other way")
        wait_until(lambda box=box, other=other: box.pings(other), what="a ping across")
        one.tulle("container", "detach", box.reference)
        two.tulle("dns", "rm", far.reference)
        wait_until(lambda: not two.knows("here") and not one.knows("there"), what="both are gone")
    assert [host.report()["Router"]["TerminationCount"] for host in (one, two)] == ended
