"""What `down` and `cluster leave` remove without a daemon."""

from lab import Lab


def test_the_bridge_of_the_last_run_is_removed(lab: Lab) -> None:
    host = lab.host()
    host.launch("--bridge", "tl0")
    host.stop()
    host.tulle("cluster", "leave")
    assert "tl0" not in host.run("ip", "link").stdout


def test_down_leaves_a_daemon_with_another_socket_alone(lab: Lab) -> None:
    (host,) = lab.cluster(1)
    other = host.directory / "other"
    assert "use its --socket" in str(host.refuses("down", "--socket", f"{other}.sock", "--state-dir", other))
