"""Docker's default address for ``ports`` applies to tulle networks, although docker_gwbridge is older."""

import json

from lab import Lab, wait_until
from lab.engines import joined_engines
from testlib.boxes import Box, start
from tulle.runtimes.docker.engine_settings import HOST_BINDING


def test_open_ports_are_reported_until_their_containers_restart(lab: Lab) -> None:
    (engine,), client = joined_engines(lab, 1), lab.host()
    host = engine.host
    box = start(engine, "tulle", "-p", "80")

    for former, binding in (("all addresses", str(host.address)), (str(host.address), "127.0.0.1")):
        wait_until(lambda: box.sees(client))
        # Only the daemon restarts, because engines before 24 refuse this setting.
        settings = {"default-network-opts": {"bridge": {HOST_BINDING: binding}}}
        (host.private("/etc/docker") / "daemon.json").write_text(json.dumps(settings))
        host.stop()
        host.relaunch()
        wait_until(lambda former=former: f"`ports` of tulle are open at {former}" in host.view("status"))
        assert host.try_tulle("status", "--check").returncode
        engine.docker("restart", "--time=0", box.name)
        assert f"{binding}:" in engine.docker("port", box.name).stdout

    wait_until(lambda: box.sees(host, at="127.0.0.1"))
    assert not box.sees(client)
    engine.run("public", options=["--network", "tulle", "-p", f"{host.address}::80"])
    wait_until(lambda: Box(engine, "public").sees(client, on="tulle"))
    assert "are open at" not in host.view("status")
