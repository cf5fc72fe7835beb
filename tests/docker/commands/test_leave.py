"""``cluster leave`` leaves nothing for which Docker would call a driver that is gone."""

import json
import re

import pytest

from lab import Host, Lab, wait_until
from lab.engines import IMAGE, engines, joined_engines
from lab.host import tulle_program
from testlib.advice import enter, followed
from tulle.problems import Code


def leave(host: Host) -> dict[str, str]:
    """The printed command for each container; "" if it needs none."""
    printed = host.run(*tulle_program(), "cluster", "leave", "--force", env=host.environment()).stderr
    return dict(re.findall(r"^  (\S+): (?:run `(.*)`)?", printed, re.MULTILINE))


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
    assert leave(engine.host).keys() == {"web", "paused", "stopped"}

    assert not engine.docker("network", "ls", "--quiet", "--filter", "driver=tulle").stdout
    assert engine.inspect("web")["NetworkSettings"]["Networks"].keys() == {"bridge"}
    assert not (engine.host.private("/etc/docker") / "plugins/tulle.json").exists()
    plugins = engine.host.private("/run/docker") / "plugins"
    wait_until(lambda: not (plugins / "tulle.sock").exists(), what="the responder has exited")
    engine.docker("rm", "--force", "web", "paused", "stopped")
    assert "retrying in" not in engine.log.read_text()


def test_the_printed_commands_connect_the_containers_again(lab: Lab) -> None:
    (first,) = lab.cluster(1)
    (engine,) = engines(lab, 1)
    engine.host.launch(first)
    engine.wait_network()
    host, client = engine.host, first.container("client")
    first.tulle("network", "create", "--subnet", "10.9.0.0/24", "shop")
    first.attach(client, "--network", "shop")
    engine.wait_network("shop")
    engine.run("shop-db", options=["--network", "shop", "--network-alias", "db", "--ip", "10.9.0.77"])
    engine.run("removed", options=["--network", "tulle"])
    box = host.container("box")
    host.attach(box, "--network", "shop")

    commands = leave(host)
    assert commands.keys() == {"shop-db", "removed", box.reference}
    host.wait_for_exit()
    host.relaunch()
    engine.wait_network("shop")
    wait_until(lambda: host.view("status").count("container-cut-off") == 3, 30)
    with followed(Code.CONTAINER_CUT_OFF, host.report) as advice:
        advice.run(engine, commands["shop-db"])
        advice.run(host, commands[box.reference])
        engine.docker("rm", "--force", "removed")
    wait_until(lambda: client.pings("db") and box.pings("10.9.0.77"), 30)
    # A container leaves the status when it exits, but the file only when the daemon sees its removal.
    saved_list = host.state / "cut-off.json"
    wait_until(lambda: not saved_list.exists())
    engine.docker("restart", "--time", "0", "shop-db")
    wait_until(lambda: client.pings("db"), 30)


@pytest.mark.gate
def test_running_and_stopped_containers_return_with_their_allow_rules(lab: Lab) -> None:
    (first,) = lab.cluster(1)
    (engine,) = engines(lab, 1)
    host, file = engine.host, lab.directory / "docker-compose.yaml"
    host.launch(first)
    engine.wait_network()
    service = {"image": IMAGE, "command": "sleep 1000", "stop_signal": "KILL"}
    services, networks = {"db": service, "job": service}, {"default": {"driver": "tulle"}}
    file.write_text(json.dumps({"version": "3.5", "services": services, "networks": networks}))
    compose = "/usr/bin/docker-compose", "--file", file, "--project-name", "shop"
    host.run(*compose, "up", "-d", env=host.environment())
    wait_until(lambda: "shop_default" in first.tulle("network", "ls"))
    client, other, box = first.container("client"), first.container("other"), host.container("box")
    first.attach(client, "--network", "shop_default", "--hostname", "client")
    first.attach(other, "--network", "shop_default")
    host.attach(box, "--network", "shop_default", "--hostname", "box")
    for name in "db", "job", "box":
        wait_until(lambda name=name: host.tulle("policy", "add", name, "client", "--json"))
    engine.docker("stop", "shop_job_1")

    commands = leave(host)
    assert commands["shop_job_1"] == ""
    host.wait_for_exit()
    host.relaunch()
    engine.wait_network("shop_default")
    enter(engine, commands["shop_db_1"])
    enter(host, f"{commands[box.reference]} --hostname box")
    wait_until(lambda: engine.docker("start", "shop_job_1"))
    host.run(*compose, "up", "-d", env=host.environment())
    for name in "db", "job", "box":
        wait_until(lambda name=name: client.pings(name), 30)
        assert not other.pings(name, wait=1), name
    assert other.pings("client")
    assert "container-cut-off" not in host.view("status")
