"""Invalid set-ups are refused, and the error gives the reason."""

import re
from collections import Counter

import pytest

from lab import Host, Lab, Mode, wait_until
from lab.host import tulle_program
from lab.mode import INIT
from testlib.families import also_over_ipv6
from testlib.problem_codes import provoked
from tulle.problems import Code


def connection_lines(host: Host) -> str:
    return host.view("connections")


@pytest.mark.parametrize(
    ("theirs", "reasons"),
    [
        (("--password", "wrong"), ("uses another password", "uses another password")),
        ((), ("uses no password and we do", "uses a password and we do not")),
    ],
    ids=["wrong", "missing"],
)
@pytest.mark.mode(Mode.UNAUTHENTICATED)  # for the missing password
def test_a_wrong_password_is_reported_at_both_ends_each_time(
    lab: Lab, theirs: tuple[str, ...], reasons: tuple[str, str]
) -> None:
    one, two = lab.make_hosts(2)
    one.launch("--password", "correct", "--log-level", "debug")
    two.launch(*theirs, "--log-level", "debug", one)
    shown = set()

    def refused(host: Host, reason: str) -> bool:
        shown.add(connection_lines(two).partition(", retry")[0].partition("  failed ")[2].strip())
        return host.log.read_text().count(reason) >= 4

    for host, reason in zip((one, two), reasons, strict=True):
        wait_until(
            lambda host=host, reason=reason: refused(host, reason), what="four refusals with the reason"
        )
        assert "reset by peer" not in host.log.read_text()
        lines = [line for line in host.log.read_text().splitlines() if reason in line]
        said = Counter(line.partition(": ")[2] for line in lines if " INFO " in line)
        assert set(said.values()) == {1}, "repetitions are only logged at debug level"
    assert all(reasons[1] in text for text in shown - {""}), shown
    assert len(one.report()["Router"]["Peers"]) == 1


def test_two_daemons_with_one_peer_id(lab: Lab) -> None:
    one, two = lab.make_hosts(2)
    one.launch("--name", "::7")
    two.launch("--name", "::7", one)
    wait_until(lambda: "name" in connection_lines(two), what="the collision is named")
    assert "established" not in connection_lines(two)
    assert one.tulle("status")


@pytest.mark.mode(Mode.UNAUTHENTICATED)  # host keys would refuse the peer ID first
def test_reasons_are_seen_at_both_ends(lab: Lab) -> None:
    """A third host under the name of the second, then beyond the limit, and one that is its own target."""
    one, two = lab.cluster(2, "--no-discovery", "--conn-limit", "1")
    three = lab.host()
    name = two.report()["Router"]["Name"]
    three.launch("--name", name, one, three)
    for host in (one, three):
        wait_until(lambda host=host: "have the same name" in host.tulle("status") + connection_lines(host))
    wait_until(lambda: provoked(Code.DUPLICATE_PEER_ID, one.report()))
    wait_until(lambda: "--name" in connection_lines(three), what="what to do is said")
    assert "established" in next(line for line in connection_lines(one).splitlines() if "h2" in line)
    wait_until(lambda: "this host itself, retry: never" in connection_lines(three), what="knows itself")
    three.stop()
    three.launch("--name", "::9", one)
    wait_until(lambda: "--conn-limit 1" in connection_lines(three), what="the limit is named")
    three.stop()
    three.launch("--name", "::9", "--ipalloc-range", "10.40.0.0/16", one)
    for host in (one, three):
        wait_until(
            lambda host=host: "10.40.0.0/16" in host.view("ipam") and "10.32.0.0/12" in host.view("ipam")
        )
        wait_until(
            lambda host=host: "--ipalloc-range" in provoked(Code.HOST_INCOMPATIBLE, host.report()),
            what="what to do is said",
        )
    three.stop()
    two.kill()
    two.relaunch()
    lab.wait_connected([one, two])


def test_a_port_in_use(lab: Lab) -> None:
    one = lab.host()
    listener = one.start(
        "python3", "-c", "import socket,time; s=socket.create_server(('',6783)); time.sleep(1000)"
    )
    wait_until(lambda: "6783" in one.run("ss", "-lnt").stdout)
    failed = one.refuses("daemon", "run", "--unauthenticated")
    assert "6783" in failed.stderr
    listener.kill()
    listener.wait()
    assert {file.name for file in one.state.iterdir()} <= {"lock", "wait", "tulle.log"}
    one.tulle(*INIT)


@pytest.mark.parametrize(
    ("content", "reason", "verdict"),
    [(None, "No such file", "WARNING"), ("search lan", "names no DNS server", "OK")],
)
def test_a_wrong_file_of_dns_servers_is_reported(
    lab: Lab, content: str | None, reason: str, verdict: str
) -> None:
    host = lab.host()
    file = lab.directory / "servers"
    if content is not None:
        file.write_text(content)
    host.launch("--resolv-conf", file)
    assert reason in host.view("status")
    checked = host.tulle("status", "--check") if verdict == "OK" else host.refuses("status", "--check").stdout
    assert checked.startswith(verdict)
    file.write_text("nameserver 192.0.2.53\n")
    assert str(file) not in host.view("status")


def links_of(host: Host) -> str:
    """Without their operational state, which the kernel sets up to a second after a change."""
    return re.sub(r"NO-CARRIER,|,LOWER_UP| state \w+", "", host.run("ip", "-o", "link").stdout)


def test_a_host_has_one_daemon(lab: Lab) -> None:
    lab.forks = False  # the commands read the daemon's command line
    (one,) = lab.cluster(1)
    links = links_of(one)
    other = one.directory / "other"
    words = ("--socket", f"{other}.sock", "--state-dir", other)
    for launch in (
        ("daemon", "run"),
        ("daemon", "run", *words, "--bridge", "second", "--port", "7000"),
        ("cluster", "leave", *words),
    ):
        assert str(one.socket_path) in one.refuses(*launch).stderr
    assert links_of(one) == links
    assert not other.exists()


def test_the_control_socket_comes_back(lab: Lab) -> None:
    (one,) = lab.cluster(1)
    one.socket_path.unlink()
    wait_until(one.socket_path.exists, what="the daemon listens again")
    one.stop()


def test_a_range_that_the_host_routes_elsewhere(lab: Lab) -> None:
    one = lab.host()
    one.ip("route add 10.40.0.0/16 via 10.99.0.200")
    failed = one.refuses("daemon", "run", "--unauthenticated")
    assert "10.40.0.0/16" in failed.stderr
    one.tulle(*INIT, "--ipalloc-range", "10.200.0.0/16")


def test_commands_without_a_daemon_say_so(lab: Lab) -> None:
    one = lab.host()
    for command in (["status"], ["container", "attach", "netns:x"], ["ps"], ["daemon", "stop"]):
        failed = one.refuses(*command)
        assert "`tulle up`" in failed.stderr, failed


@also_over_ipv6
def test_containers_cannot_reach_the_mesh_port(lab: Lab) -> None:
    (one,) = lab.cluster(1)
    box = one.container("curious")
    one.attach(box)
    exposed = one.tulle("daemon", "expose").split()[0].partition("/")[0]
    assert box.pings(exposed)
    done = box.run("timeout", "2", "bash", "-c", f"</dev/tcp/{exposed}/6783", check=False)
    assert done.returncode != 0


def test_connect_reports_unreachable_hosts(lab: Lab) -> None:
    one, two = lab.make_hosts(2)
    one.launch()

    def connect(peer: object) -> str:
        return one.run(*tulle_program(), "host", "connect", str(peer), env=one.environment()).stderr

    assert "10.99.0.77 cannot be reached: no route to host" in connect("10.99.0.77")
    assert "connection refused" in connect(two.address)
    lab.partition([one], [two])
    assert "cannot be reached" in connect(two.address)
    lab.heal()
    two.launch()
    assert "which is preferred" in connect(two.address), "the last failure does not count any more"
    lab.wait_connected([one, two])
