"""What users read of running daemons: metrics as scraped, JSON as printed, exit statuses."""

import signal
import socket
import subprocess

import pytest
from prometheus_client.parser import text_string_to_metric_families

from lab import Host, Lab, Mode, wait_until
from lab.host import READY, tulle_program
from lab.lab import FAST_PATH
from lab.machine import AS_NOBODY
from tulle import __version__
from tulle.host.fast_path import tcx


def scrape(host: Host) -> dict[str, dict[str, float]]:
    """The samples of each metric by peer, as Prometheus takes them from the metrics address."""
    page = host.run("curl", "-sf", "http://127.0.0.1:6782/metrics").stdout
    found: dict[str, dict[str, float]] = {}
    for family in text_string_to_metric_families(page):
        for sample in family.samples:
            found.setdefault(sample.name, {})[sample.labels.get("peer", "")] = sample.value
    return found


@pytest.mark.mode(Mode.UNAUTHENTICATED)  # for the counters of plain VXLAN
def test_metrics_and_json_of_a_connection_that_works_and_then_does_not(lab: Lab) -> None:
    one, two = lab.make_hosts(2)
    one.launch("--metrics-addr", "127.0.0.1:6782")
    two.launch(one)
    lab.wait_connected([one, two])
    here, there = one.container("here"), two.container("there")
    one.attach(here)
    assert here.pings(two.attach(there).ip)
    peer = two.report()["Router"]["Name"]
    versions = {"command": __version__, "daemon": __version__, "peers": {peer: __version__}}
    wait_until(lambda: one.json("version") == versions, what="the version of the other host is known")
    assert f"{peer}(h2) tulle {__version__}\n" in one.view("peers")

    (connection,) = one.json("status", "connections")
    assert connection["Peer"] == peer
    for metric in ("mtu_bytes", "rtt_seconds", "sent_bytes_total", "received_packets_total"):
        wait_until(lambda: scrape(one).get(f"tulle_connection_{metric}", {}).get(peer, 0) > 0, what=metric)  # noqa: B023
    wait_until(
        lambda: scrape(one)["tulle_connection_degraded"] == {peer: 0}, what="the best transport is used"
    )
    fast_path = " fast-path=on" if FAST_PATH and tcx.is_available() else " fast-path=off ("
    wait_until(lambda: fast_path in one.view("connections"), what="the state of the fast path")
    found = scrape(one)
    assert found["tulle_connection_established"] == {peer: 1}
    assert found["weave_flows"][""] >= 2
    assert all(entry["LastSeen"] for entry in one.report()["Router"]["MACs"])

    lab.partition([one], [two])
    wait_until(lambda: scrape(one)["tulle_connection_established"] == {peer: 0}, what="the alert fires")

    def reason() -> str:
        (connection,) = one.json("status", "connections")
        return str(connection["Attrs"]["reason"] or connection["Info"])

    wait_until(reason, what="the reason")  # there is none while it tries again
    wait_until(lambda: "it may be restarting" in one.view("status"), what="no advice to remove it")
    one.stop()
    one.relaunch()
    wait_until(lambda: "has not been reached since this daemon started" in one.view("status"))
    assert one.tulle("drain", "h2") == "h2 is drained", "so that it gets no connections when it returns"


def test_a_group_has_read_only_access(lab: Lab) -> None:
    lab.directory.chmod(0o711)
    host = lab.host()

    def as_nobody(*words: str) -> subprocess.CompletedProcess[str]:
        return host.run(*AS_NOBODY, *tulle_program(), *words, env=host.environment(), check=False)

    host.launch()
    refused = as_nobody("status")
    assert (refused.returncode, "run this command as root" in refused.stderr) == (1, True)
    host.stop()
    host.launch("--status-group", "65534")
    for command in ("status", "ps", "report", "version"):
        assert as_nobody(command).returncode == 0, command
    assert as_nobody("daemon", "stop").returncode == 1
    assert "read-only" in as_nobody("trace", "web", "db").stderr
    host.tulle("status", "--check")


def wait_for_first_link(host: Host) -> None:
    """Without polling, because the daemon may be ready a moment later."""
    with host.inside(lambda: socket.socket(socket.AF_NETLINK, socket.SOCK_RAW)) as links:
        links.bind((0, 1))  # notifications about links
        links.settimeout(READY)
        seen = host.run("ip", "-o", "link").stdout.encode()
        while b"tulle" not in seen:
            seen = links.recv(1 << 16)


def wait_for_database(host: Host) -> None:
    wait_until((host.state / "tulle.db").exists, what="the daemon begins", interval=0.005)


@pytest.mark.parametrize("interruption", [signal.SIGINT, signal.SIGTERM])
def test_an_interrupted_launch_leaves_nothing(lab: Lab, interruption: signal.Signals) -> None:
    host = lab.host()

    def has_bridge() -> bool:
        return host.run("ip", "link", "show", "tulle", check=False).returncode == 0

    for wait_for_step in (wait_for_database, wait_for_first_link):
        launching = host.start_tulle("daemon", "run", "--unauthenticated")
        wait_for_step(host)
        launching.send_signal(interruption)
        assert launching.wait(60) == 130
        assert "not running" in host.refuses("status").stderr
        assert not has_bridge()
        host.forget_state()


def test_a_service_that_is_stopped_during_its_first_start_leaves_nothing(lab: Lab) -> None:
    host = lab.host()
    host.begin_launch()
    assert host.process is not None
    wait_for_first_link(host)
    host.process.send_signal(signal.SIGTERM)
    assert host.process.wait(60) == 0
    if "is ready on port" not in host.log.read_text():  # a daemon that was ready leaves the data path running
        assert "tulle" not in host.run("ip", "-o", "link").stdout
        assert host.run("nft", "list", "tables").stdout == ""
