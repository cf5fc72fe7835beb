"""The network plugin with real engines: plain ``docker run --network tulle`` on two hosts, and around it."""

import contextlib
import os
import signal
from collections.abc import Generator
from ipaddress import IPv4Address, IPv4Network
from pathlib import Path

import pytest
from plugin_containers import address, pings, refusal, start, wait_reached, wait_resolved

from lab import Lab, Mode, wait_until
from lab.engines import IMAGE, Engine, joined_engines

RANGE = IPv4Network("10.32.0.0/16")
"""Of the network that is there by itself; it leaves room for others."""


@pytest.fixture(scope="module")
def joined() -> Generator[list[Engine]]:
    """Two engines on hosts of one mesh."""
    with Lab(mode=Mode.KERNEL_PATH) as made:  # traffic must flow while a daemon is down
        yield joined_engines(made, 2, "--ipalloc-default-subnet", RANGE)


@pytest.fixture(autouse=True)
def cleared(joined: list[Engine]) -> None:
    """No containers, and no networks but tulle's own, from the test before."""
    for engine in joined:
        for container in engine.api("GET", "/containers/json?all=1")[1]:
            engine.api("DELETE", f"/containers/{container['Id']}?force=1")
    for engine in joined:
        wait_until(lambda: only_own(engine), what="its networks are removed")  # noqa: B023


def only_own(engine: Engine) -> bool:
    """Remove all networks but tulle's own, which another host may still use; whether none is left."""
    others = [one for one in engine.api("GET", "/networks")[1] if one["Driver"] == "tulle" != one["Name"]]
    for network in others:
        engine.api("DELETE", f"/networks/{network['Id']}")
    return not others


def create(engine: Engine, name: str, *options: object, check: bool = True) -> str:
    """``network create`` with our addresses: what it said."""
    done = engine.docker(
        "network", "create", "-d", "tulle", "--ipam-driver", "tulle", *options, name, check=check
    )
    return done.stdout + done.stderr


def test_containers_find_and_reach_each_other_across_hosts_by_plain_names(joined: list[Engine]) -> None:
    one, two = joined
    web = start(one, "web", "--network-alias", "www")
    data = start(two, "db")
    assert web in RANGE
    assert data in RANGE
    assert web != data
    wait_resolved(two, "db", "web", web)
    wait_resolved(two, "db", "www", web)
    wait_resolved(one, "web", "db", data)
    wait_resolved(one, "web", "db.tulle.internal", data)
    wait_reached(one, "web", "db")
    shown = one.host.tulle("ps", "web").split()
    assert one.inspect("web")["Id"].startswith(shown[0])
    assert f"{web}/16" in shown
    row = next(row for row in one.host.report()["Containers"] if row["Name"] == "web")
    assert "www.tulle.internal." in row["Names"]
    wait_reached(two, "db", "www")
    one.docker("rename", "web", "shop")
    wait_resolved(two, "db", "shop", web)
    wait_resolved(two, "db", "web")
    one.docker("rm", "--force", "shop")
    wait_resolved(two, "db", "shop")
    assert str(web) not in one.host.tulle("status", "dns").split()


def test_a_name_of_replicas_has_all_their_addresses(joined: list[Engine]) -> None:
    one, two = joined
    start(one, "client")
    replicas = [start(two, f"web{number}", "--network-alias", "web") for number in (1, 2, 3)]
    wait_resolved(one, "client", "web", *replicas)
    here = start(one, "web4", "--network-alias", "web")
    wait_resolved(one, "client", "web.tulle.internal", *replicas, here)
    two.docker("kill", "web1")
    wait_resolved(one, "client", "web.tulle.internal", *replicas[1:], here)


def test_addresses_are_chosen_kept_and_refused(joined: list[Engine]) -> None:
    one, two = joined
    assert start(one, "fixed", "--ip", "10.32.77.7") == IPv4Address("10.32.77.7")
    said = refusal(two, "run", "--network", "tulle", "--ip", "10.32.77.7", IMAGE, "true")
    assert "10.32.77.7" in said
    assert "in use" in said or "taken" in said or "belongs" in said
    one.docker("restart", "--time", "0", "fixed")
    assert address(one, "fixed") == IPv4Address("10.32.77.7")
    one.docker("stop", "fixed")
    said = refusal(two, "run", "--network", "tulle", "--ip", "10.32.77.7", IMAGE, "true")
    assert "belongs to the container fixed on" in said
    one.docker("run", "--rm", "--network", "tulle", "--ip", "10.32.77.7", IMAGE, "true")
    one.docker("start", "fixed")
    assert address(one, "fixed") == IPv4Address("10.32.77.7")
    one.docker("rm", "--force", "fixed")
    wanted = ("run", "--rm", "--network", "tulle", "--ip", "10.32.77.7", IMAGE, "true")
    wait_until(lambda: two.docker(*wanted), what="the address is free for all hosts")
    assert start(two, "fixed", "--ip", "10.32.77.7") == IPv4Address("10.32.77.7")


def test_stopped_containers_survive_the_loss_of_their_network(joined: list[Engine]) -> None:
    one, two = joined
    start(one, "web", "--ip", "10.32.77.8", "--network-alias", "shop")
    one.docker("stop", "web")
    one.host.stop()
    one.host.relaunch()
    one.docker("start", "web")
    create(one, "side", "--subnet", "10.40.7.0/24", "--label", "a=b")
    one.docker("network", "connect", "side", "web")
    one.docker("stop", "web")
    assert "tulle" in one.docker("network", "prune", "--force").stdout
    wait_until(lambda: one.docker("start", "web", check=False).returncode == 0, what="it can start")
    assert address(one, "web", "side") in IPv4Network("10.40.7.0/24")
    assert one.api("GET", "/networks/side")[1]["Labels"] == {"a": "b"}
    assert address(one, "web") == IPv4Address("10.32.77.8")
    one.host.lab.wait_connected([engine.host for engine in joined])
    wait_until(lambda: two.host.knows("shop") == {IPv4Address("10.32.77.8")}, what="it has its alias")


def test_further_networks_are_isolated(joined: list[Engine]) -> None:
    one, two = joined
    for engine in joined:
        create(engine, "front", "--subnet", "10.40.1.0/24", "--label", "a=b")
        create(engine, "back", "--subnet", "10.40.2.0/24", "--ip-range", "10.40.2.128/25")
    front = start(one, "front1", network="front")
    back = start(two, "back1", network="back")
    other = start(two, "front2", network="front")
    assert front in IPv4Network("10.40.1.0/24")
    assert back in IPv4Network("10.40.2.128/25")
    wait_reached(one, "front1", other)
    assert not pings(one, "front1", back)
    assert not pings(two, "back1", front)
    said = create(one, "x", "--subnet", "10.40.0.0/22", check=False)
    assert "overlaps" in said
    assert "choose another --subnet" in said


def test_an_invalid_network_is_refused_with_a_reason(joined: list[Engine]) -> None:
    assert "not inside 10.32.0.0/12" in create(joined[0], "odd", "--subnet", "192.168.0.0/24", check=False)
    said = create(joined[0], "odd", "--subnet", "10.40.5.0/24", "--opt", "colour=blue", check=False)
    assert "no network option 'colour'" in said


def test_a_network_whose_addresses_docker_allocates_on_one_host(joined: list[Engine]) -> None:
    """And tulle on the others, where the network is too."""
    one, two = joined
    one.docker("network", "create", "-d", "tulle", "--subnet", "10.41.0.0/24", "plain")
    taken = start(one, "first", network="plain")
    wait_until(lambda: "plain" in two.docker("network", "ls").stdout)
    assert start(two, "second", network="plain") in IPv4Network("10.41.0.0/24")
    wait_reached(two, "second", taken)
    wait_resolved(two, "second", "first", taken)
    assert str(taken) in refusal(two, "run", "--network", "plain", "--ip", taken, IMAGE, "true")


def test_a_refused_network_whose_gateway_is_a_container(joined: list[Engine]) -> None:
    one, _ = joined
    create(one, "wide", "--subnet", "10.43.0.0/23")
    router = start(one, "router", network="wide")
    wait_until(lambda: one.host.knows("router") == {router})
    assert "overlaps" in create(one, "behind", "--subnet", "10.43.0.0/22", "--gateway", router, check=False)
    assert start(one, "next", network="wide") != router
    assert one.host.knows("router") == {router}


def test_options_of_a_network(joined: list[Engine]) -> None:
    one, two = joined
    create(one, "inner", "--subnet", "10.42.1.0/24", "--internal", "--opt", "tulle.mtu=1200")
    create(one, "routed", "--subnet", "10.42.2.0/24", "--gateway", "10.42.2.9", "--opt", "tulle.multicast=0")
    far = start(two, "far")
    start(one, "closed", network="inner")
    routes = one.inside("closed", "ip", "route")
    assert "default" not in routes
    assert "224.0.0.0/4" in routes
    assert one.inside("closed", "cat", "/sys/class/net/eth0/mtu") == "1200"
    wait_resolved(one, "closed", "far", far)
    start(one, "open", network="routed")
    routes = one.inside("open", "ip", "route")
    assert "default via 10.42.2.9 dev eth0" in routes
    assert "224.0.0.0/4" not in routes


def test_a_running_container_is_connected_and_disconnected(joined: list[Engine]) -> None:
    one, two = joined
    start(one, "near")
    two.run("roamer", options=["--network", "bridge"])
    two.docker("network", "connect", "--alias", "guest", "tulle", "roamer")
    roamer = address(two, "roamer")
    wait_resolved(one, "near", "guest", roamer)
    wait_reached(one, "near", roamer)
    create(two, "second", "--subnet", "10.43.0.0/24")
    two.docker("network", "connect", "second", "roamer")
    assert address(two, "roamer", "second") in IPv4Network("10.43.0.0/24")
    two.docker("network", "disconnect", "tulle", "roamer")
    wait_resolved(one, "near", "guest")
    assert not pings(one, "near", roamer)


def end_of_power(engine: Engine) -> None:
    """What a restart of the machine ends besides: the daemon's responder, and its sockets."""
    for pid in engine.host.pids():
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):  # it has just ended
            if b"responder.py" in Path(f"/proc/{pid}/cmdline").read_bytes():
                os.kill(pid, signal.SIGKILL)
    sockets = engine.host.private("/run/docker") / "plugins"
    for socket in sockets.iterdir():
        socket.unlink()


def test_docker_does_not_wait_for_a_daemon_that_died(joined: list[Engine]) -> None:
    one, two = joined
    stays, far = start(one, "stays", "--restart", "always"), start(two, "far")
    assert stays != far
    one.run("sidecar", options=["--restart", "always", "--network", "container:stays"])
    start(one, "goes")
    one.host.kill()
    one.docker("kill", "goes")
    said = refusal(one, "run", "--network", "tulle", IMAGE, "true")
    assert "tulle is not running on this host; start it with `tulle up`" in said
    wait_reached(two, "far", stays)
    one.stop()
    one.start()
    assert not one.pid("stays")
    one.host.relaunch()
    wait_until(lambda: one.pid("stays"), what="the container is started when tulle is there")
    wait_until(lambda: one.pid("sidecar"), what="its sidecar follows")
    one.docker("rm", "--force", "sidecar")
    for begin in ((one.start, one.host.relaunch), (one.host.relaunch, one.start)):
        one.host.kill()
        one.stop()
        end_of_power(one)
        for program in begin:
            program()
        wait_until(lambda: one.pid("stays"), what="the container is started again")
    again = address(one, "stays")
    wait_reached(two, "far", again)
    wait_resolved(two, "far", "stays", again)
    assert patient(one)


def test_endpoints_outlive_the_daemon_and_a_crash_of_docker(joined: list[Engine]) -> None:
    one, two = joined
    kept, far = start(one, "kept"), start(two, "far")
    one.host.kill()
    before = len(one.host.log.read_text())
    one.host.launch("--ipalloc-default-subnet", RANGE, "--mtu", 1250)
    one.host.lab.wait_connected([engine.host for engine in joined])
    wait_reached(two, "far", kept)
    wait_reached(one, "kept", far)
    wait_resolved(two, "far", "kept", kept)
    wait_until(lambda: one.inside("kept", "cat", "/sys/class/net/eth0/mtu") == "1250", what="its new MTU")
    logged = one.host.log.read_text()[before:]
    assert "another process" not in logged
    endpoint = one.inspect("kept")["NetworkSettings"]["Networks"]["tulle"]["EndpointID"]
    one.host.ip(f"link delete te{endpoint[:12]}")
    wait_reached(one, "kept", far)
    kept = address(one, "kept")
    socket = one.host.private("/run/docker") / "plugins" / "tulle.sock"
    socket.unlink()
    wait_until(socket.exists, what="Docker's way to the daemon is back")
    assert start(one, "new") != kept
    one.kill()
    one.start()
    wait_resolved(two, "far", "kept")
    wait_until(lambda: f'"{kept}/' not in one.host.http("GET", "/ip")[1], what="the address is free")
    assert start(one, "fixed", "--ip", kept) == kept


def test_running_containers_keep_their_addresses_when_the_state_was_lost(joined: list[Engine]) -> None:
    """The host has a new peer ID then. Removing the old ID leaves it the addresses of its containers."""
    one, two = joined
    kept, before = start(two, "kept"), two.host.report()["Router"]["Name"]
    two.host.kill()
    two.host.forget_state()
    two.host.relaunch()
    two.host.lab.wait_connected([engine.host for engine in joined])
    wait_until(lambda: two.host.report()["IPAM"]["PendingClaims"], what="what runs is claimed")
    one.host.tulle("host", "rm", "--force", before)
    wait_until(lambda: not two.host.report()["IPAM"]["PendingClaims"], what="it is held")
    said = refusal(two, "run", "--network", "tulle", "--ip", kept, IMAGE, "true")
    assert f"{kept} belongs to" in said
    assert start(two, "new") != kept
    start(one, "far")
    wait_reached(one, "far", kept)


def test_a_stopped_daemon_leaves_no_network_and_no_socket(joined: list[Engine]) -> None:
    """The last test: it leaves a host without a daemon."""
    one = joined[0]
    sockets = one.host.private("/run/docker") / "plugins"
    start(one, "web")
    one.docker("stop", "web")
    one.host.stop()
    assert "tulle" in networks(one), "the container can start again"
    assert (sockets / "tulle.sock").exists(), "Docker has a network of ours, and has to be answered"
    one.docker("rm", "--force", "web")
    one.host.relaunch()
    one.wait_network()
    one.host.stop()
    assert "tulle" not in networks(one)
    assert not (sockets / "tulle.sock").exists()
    assert not one.host.socket_path.with_name("docker-plugin.sock").exists()
    assert patient(one)
    sockets.rmdir()
    sockets.write_text("no place for a socket")
    one.host.relaunch()
    wait_until(lambda: "NetworkDriver: failed" in one.host.view("status"), what="what is wrong is said")
    sockets.unlink()
    wait_until(lambda: "tulle" in networks(one), what="Docker has the network")
    wait_until(lambda: "NetworkDriver: running" in one.host.view("status"), what="all is well again")


def networks(engine: Engine) -> list[str]:
    return engine.docker("network", "ls", "--format", "{{.Name}}").stdout.split()


def patient(engine: Engine) -> bool:
    """Whether the engine never waited for the plugin, but for a second when the daemon was just killed."""
    log = engine.log.read_text()
    return "retrying in 2s" not in log and "retrying in 4s" not in log


def test_an_exposed_host_needs_the_subnet_of_a_new_network(joined: list[Engine]) -> None:
    """Docker 20.10 rejects a pool that overlaps a route of the host, and asks for another one without a
    limit. Docker 28 accepts the pool.
    """
    engine = joined[0]
    engine.host.tulle("daemon", "expose")
    try:
        said = create(engine, "exposed", check=False)
        if engine.api("GET", "/networks/exposed")[0] == 404:
            assert f"add --subnet {RANGE}" in said
            create(engine, "exposed", "--subnet", RANGE)
        assert engine.api("GET", "/networks/exposed")[1]["IPAM"]["Config"][0]["Subnet"] == str(RANGE)
    finally:
        engine.host.tulle("daemon", "hide")


def test_status_reports_that_docker_refuses_the_default_network(lab: Lab) -> None:
    (engine,) = joined_engines(lab, 1)
    host = engine.host

    def is_reported() -> bool:
        return "docker-network-refused" in [problem["Code"] for problem in host.report().get("Problems", ())]

    host.stop()
    engine.docker("network", "create", "tulle")
    host.relaunch()
    wait_until(is_reported, what="the refusal is reported")
    host.tulle("network", "create", "shop")
    wait_until(lambda: "shop" in networks(engine), what="the engine gets other networks")
    engine.docker("network", "rm", "tulle")
    wait_until(lambda: not is_reported(), what="the problem ends")
