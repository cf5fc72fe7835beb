"""Docker's default address for ``ports`` applies to tulle networks, although docker_gwbridge is older."""

import json

import pytest

from lab import Lab, wait_until
from lab.engines import IMAGE, Engine, joined_engines
from testlib.boxes import Box, start
from tulle.runtimes.docker.engine_settings import HOST_BINDING

pytestmark = pytest.mark.gate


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
        new = engine.docker("run", "-d", "--network", "tulle", "-p", "80", IMAGE, "sleep", "999", check=False)
        assert f"would be open at {former}" in new.stderr
        engine.docker("restart", "--time=0", box.name)
        assert f"{binding}:" in engine.docker("port", box.name).stdout

    wait_until(lambda: box.sees(host, at="127.0.0.1"))
    assert not box.sees(client)
    engine.run("public", options=["--network", "tulle", "-p", f"{host.address}::80"])
    wait_until(lambda: Box(engine, "public").sees(client, on="tulle"))
    assert "are open at" not in host.view("status")


def test_ports_at_the_default_binding_are_no_problem(lab: Lab) -> None:
    """The container's bridge has the ports, and docker_gwbridge does not even exist."""
    engine = Engine(lab)
    host = engine.host
    engine.start()
    settings = {"default-network-opts": {"bridge": {HOST_BINDING: str(host.address)}}}
    (host.private("/etc/docker") / "daemon.json").write_text(json.dumps(settings))
    host.launch()
    engine.wait_network()
    engine.docker("network", "create", f"--opt={HOST_BINDING}={host.address}", "front")
    engine.docker("network", "create", "--driver", "tulle", "--internal", "back")
    engine.run("web", options=["--network", "front", "-p", "8080:80"])
    engine.docker("network", "connect", "back", "web")
    wait_until(lambda: "web.back" in host.tulle("status", "dns"), what="tulle has inspected the container")
    assert "are open at" not in host.view("status")


def test_without_the_userland_proxy_an_older_bridge_is_no_problem(lab: Lab) -> None:
    """Docker then turns br_netfilter on, whatever the options of its bridges are."""
    engine = Engine(lab)
    engine.options = ["--userland-proxy=false"]
    engine.start()
    options = (
        f"--opt=com.docker.network.bridge.{each}" for each in ("name=docker_gwbridge", "enable_icc=false")
    )
    former = engine.docker(
        "network", "create", "--subnet=172.16.212.0/22", *options, "docker_gwbridge"
    ).stdout
    engine.host.launch()
    engine.wait_network()
    box = start(engine, "tulle", "-p", "80")
    wait_until(lambda: box.sees(engine.host))
    assert engine.api("GET", "/networks/docker_gwbridge")[1]["Id"] == former.strip()
    assert "enable_icc" not in engine.host.view("status")
