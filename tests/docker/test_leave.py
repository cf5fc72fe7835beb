"""``cluster leave`` leaves nothing for which Docker would call a driver that is gone."""

import pytest

from lab import Lab, wait_until
from lab.engines import joined_engines


@pytest.mark.parametrize("daemon_runs", [True, False], ids=["with a daemon", "without a daemon"])
def test_no_network_and_no_socket_is_left(lab: Lab, daemon_runs: bool) -> None:
    (engine,) = joined_engines(lab, 1)
    engine.docker("network", "create", "-d", "tulle", "shop")
    for name, network in ("web", "shop"), ("paused", "tulle"), ("stopped", "tulle"):
        engine.run(name, options=["--network", network])
    engine.docker("network", "connect", "bridge", "web")
    engine.docker("pause", "paused")
    engine.docker("stop", "stopped")
    if not daemon_runs:
        engine.host.stop()
    engine.host.tulle("cluster", "leave", "--force")

    assert not engine.docker("network", "ls", "--quiet", "--filter", "driver=tulle").stdout
    assert engine.inspect("web")["NetworkSettings"]["Networks"].keys() == {"bridge"}
    assert not (engine.host.private("/etc/docker") / "plugins/tulle.json").exists()
    plugins = engine.host.private("/run/docker") / "plugins"
    wait_until(lambda: not (plugins / "tulle.sock").exists(), what="the responder has exited")
    engine.docker("rm", "--force", "web", "paused", "stopped")
    assert "retrying in" not in engine.log.read_text()
