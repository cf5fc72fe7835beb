"""What `down` and `cluster leave` remove."""

from lab import Lab, wait_until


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


def test_the_daemon_finishes_leaving_without_the_command(lab: Lab) -> None:
    host, other = lab.cluster(2)
    box = host.container("box")
    host.attach(box)
    other.freeze()  # so that the handover of the addresses takes long
    command = host.start_tulle("cluster", "leave", "--force")
    wait_until(lambda: "tulle0" not in box.run("ip", "link").stdout, 60, "the container is disconnected")
    command.kill()
    host.wait_for_exit()
    assert not (host.state / "tulle.db").exists()
