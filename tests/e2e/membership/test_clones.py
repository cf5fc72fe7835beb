"""Of two machines with the same state, one stops, and its error says how to make it a new host."""

import shutil
import socket
from contextlib import closing

from lab import Host, Lab, wait_until
from lab.address_space import wait_for_address_space
from testlib.advice import Advice, enter, followed, provoked
from tulle.daemon.state.clones import CLONE_FILE
from tulle.daemon.state.identity import machine_record, this_machine
from tulle.host.state.store import STATE_FILE, Store
from tulle.mesh.links.handshake import CLONE
from tulle.problems import Code

SHORT_PROBATION = """import sys
if "tulle.daemon" in sys.orig_argv:
    from tulle.daemon.state import clones
    from tulle.mesh import moves
    moves.PROBATION, clones.MOVE_CHECK_INTERVAL = 2.0, 0.5
"""
CALLS_ALL_CLONES = """import sys
if "tulle.daemon" in sys.orig_argv:
    from tulle.mesh import handshakes
    def refuse(*_):
        raise handshakes.Unacceptable(handshakes.CLONE)
    handshakes.Handshakes._check_compatible = refuse
"""


def with_patch(host: Host, code: str) -> None:
    (host.directory / "sitecustomize.py").write_text(code)
    host.daemon_wrapper = ["env", f"PYTHONPATH={host.directory}"]


def assert_traffic_flows(one: Host, two: Host, name: str = "new") -> None:
    client = one.container(name)
    one.attach(client)
    assert client.pings(two.attach(two.container(name)).ip)


def cloned(lab: Lab, machine: bytes = b"the machine of the image") -> tuple[Host, Host, Host]:
    """Two connected hosts, and a copy of the second that has not started yet."""
    one, original = lab.cluster(2)
    wait_for_address_space([one, original])
    clone = lab.host()
    original.stop()
    shutil.copytree(original.state, clone.state, ignore=shutil.ignore_patterns("wait"))
    with closing(Store(clone.state / STATE_FILE)) as store:  # the hosts of a lab are one machine
        store.commit([machine_record(machine)])
    original.relaunch()
    lab.wait_connected([one, original])
    return one, original, clone


def refusal_of_clone(clone: Host) -> Advice:
    """Wait until the daemon has stopped by itself, and return why it does not start again."""
    wait_until((clone.state / CLONE_FILE).exists, 60, "the clone has lost")
    wait_until(lambda: "is a copy of" in clone.refuses("daemon", "run").stderr, 60, "it does not start")
    assert "tulle-vx" not in clone.run("ip", "link").stdout
    return Advice(clone.refuses("daemon", "run").stderr)


def test_a_clone_that_dials_its_source_host(lab: Lab) -> None:
    one, original, clone = cloned(lab)
    lab.cut(one, clone)
    clone.begin_launch("--nickname", socket.gethostname(), original)
    advice = refusal_of_clone(clone)
    advice.run(clone, "tulle down")
    advice.run(clone, "tulle cluster leave")
    lab.heal()
    enter(clone, advice.run(one, "tulle host invite"))
    assert_traffic_flows(clone, original)
    assert_traffic_flows(one, original, "unharmed")


def test_a_clone_that_keeps_its_machine_id(lab: Lab) -> None:
    """Nothing tells it from its original, so both keep running."""
    one, original, clone = cloned(lab, machine=this_machine())
    lab.cut(one, clone)
    clone.launch("--nickname", socket.gethostname(), original)
    with followed(Code.CONNECTION_REFUSED, clone.report, "cluster leave") as advice:
        advice.run(clone, "tulle down")
        advice.run(clone, "tulle cluster leave")
        lab.heal()
        enter(clone, advice.run(one, "tulle host invite"))
    assert_traffic_flows(clone, original)


def test_a_clone_stays_out_while_its_original_restarts(lab: Lab) -> None:
    one, original, clone = cloned(lab)
    clone.begin_launch(one)
    refusal_of_clone(clone)
    original.stop()
    advice = refusal_of_clone(clone)
    original.relaunch()
    assert_traffic_flows(one, original)

    original.stop()  # for good: the copy replaces it
    assert f"remove the file {clone.state / CLONE_FILE}" in advice.text
    (clone.state / CLONE_FILE).unlink()
    clone.launch(one)
    lab.wait_connected([one, clone])


def test_the_previous_machine_stops_after_a_completed_move(lab: Lab) -> None:
    one, previous, moved = cloned(lab)
    previous.stop()
    moved.launch(one)
    moved.stop()
    moved.relaunch()
    assert "another machine" in provoked(Code.STATE_MOVED, moved.report()), "the move is still pending"
    moved.stop()
    with_patch(moved, SHORT_PROBATION)
    moved.relaunch()
    wait_until(lambda: "the move to this machine is complete" in moved.log.read_text())
    assert "another machine" not in moved.view("status")
    moved.stop()
    moved.daemon_wrapper = []
    moved.relaunch()
    wait_until(lambda: "established" in moved.view("connections"), 60, "it is back")
    previous.begin_launch(one)
    refusal_of_clone(previous)
    assert_traffic_flows(one, moved)

    moved.stop()  # the user returns to the previous machine
    (previous.state / CLONE_FILE).unlink()
    previous.launch(one)
    lab.wait_connected([one, previous])
    moved.begin_launch(one)
    refusal_of_clone(moved)


def test_a_host_that_was_never_copied_ignores_the_verdict(lab: Lab) -> None:
    liar, host = lab.cluster(2)
    for each in (liar, host):
        each.stop()
    with_patch(liar, CALLS_ALL_CLONES)
    liar.relaunch()
    host.relaunch()
    wait_until(lambda: CLONE in host.view("targets") + host.view("connections"), 60, "it was called a clone")
    assert not (host.state / CLONE_FILE).exists()
    liar.stop()
    liar.daemon_wrapper = []
    liar.relaunch()
    lab.wait_connected([liar, host])


def test_a_clone_that_starts_first_loses_when_its_original_returns(lab: Lab) -> None:
    one, original, clone = cloned(lab)
    original.stop()
    clone.launch("--nickname", socket.gethostname(), one)  # the name that `join` will use
    wait_until(lambda: "established" in clone.view("connections"), 60, "it has taken the place")
    with followed(Code.STATE_MOVED, clone.report) as on_clone:
        original.relaunch()
        with followed(Code.DUPLICATE_PEER_ID, one.report, timeout=120) as on_neighbour:
            refusal_of_clone(clone)
            on_clone.run(clone, "tulle down")
            on_neighbour.run(clone, "tulle cluster leave")
            enter(clone, on_clone.run(one, "tulle host invite"))
    assert_traffic_flows(clone, original)
