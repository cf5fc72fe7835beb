"""Isolated networks with real engines: created on one host, available on all, and isolated."""

import subprocess
import sys
from collections.abc import Generator
from ipaddress import IPv4Network

import pytest
from plugin_containers import address, pings, refusal, resolved, start, wait_reached, wait_resolved

from lab import Lab, Mode, wait_until
from lab.address_space import wait_for_address_space
from lab.engines import IMAGE, Engine, joined_engines

pytestmark = pytest.mark.mode(Mode.KERNEL_PATH)  # traffic must flow while a daemon is down

KEEP_ID = "-o", "com.docker.network.tulle.keep-id=true"
"""Such a network keeps Docker's allocator."""


@pytest.fixture(scope="module")
def joined() -> Generator[list[Engine]]:
    """Three engines on hosts of one mesh."""
    with Lab() as made:
        engines = joined_engines(made, 3)
        wait_for_address_space(made.hosts)
        yield engines


@pytest.fixture(autouse=True)
def cleared(joined: list[Engine]) -> None:
    """No containers, and no networks, from the test before."""
    for engine in joined:
        for container in engine.api("GET", "/containers/json?all=1")[1]:
            engine.api("DELETE", f"/containers/{container['Id']}?force=1")
    for name in [one["id"] for one in joined[0].host.json("network", "ls")["networks"]]:
        wait_until(lambda: removed(joined[0], name), what=f"{name} is removed")  # noqa: B023
    wait_networks(joined)


def removed(engine: Engine, name: str) -> bool:
    """Whether a network is removed now: its last containers may just have exited."""
    if all(one["id"] != name for one in engine.host.json("network", "ls")["networks"]):
        return True
    return engine.host.http("DELETE", f"/networks/{name}")[0] < 300


def networks(engine: Engine) -> dict[str, str]:
    """Names and subnets of tulle's networks in an engine."""
    found = engine.api("GET", "/networks")[1]
    return {
        one["Name"]: one["IPAM"]["Config"][0]["Subnet"]
        for one in found
        if one["Driver"] == "tulle" and one["Name"] != "tulle"
    }


def wait_networks(engines: list[Engine], *names: str) -> None:
    """Until all engines have exactly these, with the same subnets."""

    def agree() -> bool:
        first, *others = map(networks, engines)
        return set(first) == set(names) and all(other == first for other in others)

    wait_until(agree, what=f"{names} everywhere")


def remove(engine: Engine, name: str) -> None:
    """``docker network rm``, as soon as the host has heard that no container of any host uses it."""
    wait_until(lambda: not engine.host.json("network", "inspect", name)["hosts"], what=f"{name} is not used")
    engine.docker("network", "rm", name)


def test_a_network_created_on_one_host_exists_on_all(joined: list[Engine]) -> None:
    one, two, three = joined
    one.docker("network", "create", "-d", "tulle", "shop")
    three.docker("network", "create", "-d", "tulle", "blog")
    wait_networks(joined, "shop", "blog")
    subnet = IPv4Network(networks(one)["shop"])
    shop = [start(engine, "db" if engine is one else "app", network="shop") for engine in joined]
    blog = [start(engine, "blog-db", "--network-alias", "db", network="blog") for engine in joined]
    assert len(set(shop)) == 3
    assert all(found in subnet for found in shop)
    for engine in (two, three):
        wait_reached(engine, "app", shop[0])
        wait_resolved(engine, "app", "db", shop[0])
        wait_resolved(engine, "app", "db.shop.tulle.internal", shop[0])
        for other in blog:
            assert not pings(engine, "app", other)
    wait_resolved(one, "blog-db", "db.blog.tulle.internal", *blog)
    assert resolved(one, "blog-db", "db.shop.tulle.internal") == set()
    refusal(two, "network", "rm", "shop")
    for engine in joined:
        engine.docker("rm", "--force", "db" if engine is one else "app")
        engine.docker("rm", "--force", "blog-db")
    remove(two, "shop")
    remove(two, "blog")
    wait_networks(joined)

    two.docker("network", "create", "-d", "tulle", "shop")
    wait_networks(joined, "shop")
    again = start(two, "db", network="shop")
    start(one, "app", network="shop")
    wait_resolved(one, "app", "db", again)
    assert two.host.json("network", "inspect", "shop")["containers"] == {two.inspect("db")["Id"]: str(again)}
    wait_reached(one, "app", again)


def test_options_and_addresses_behave_as_in_docker(joined: list[Engine]) -> None:
    one, two, three = joined
    one.docker("network", "create", "-d", "tulle", "--internal", "--subnet", "10.98.1.0/24", "inner")
    two.docker(
        "network",
        "create",
        "-d",
        "tulle",
        "--subnet",
        "10.98.2.0/24",
        "--aux-address",
        "vip=10.98.2.200",
        "--ip-range",
        "10.98.2.64/26",
        "web",
    )
    wait_until(lambda: all({"inner", "web"} <= networks(engine).keys() for engine in joined))
    first = start(one, "first", "--ip", "10.98.2.77", network="web")
    second = start(two, "second", "--ip", "10.98.2.177", network="web")
    assert (str(first), str(second)) == ("10.98.2.77", "10.98.2.177")
    wait_reached(one, "first", second)
    for engine, name in ((one, "first"), (two, "second")):
        assert "default via 169.254.53.53" in engine.inside(name, "ip", "route")
    assert start(two, "closed", network="inner") in IPv4Network("10.98.1.0/24")
    assert "default" not in two.inside("closed", "ip", "route")
    said = refusal(
        two, "run", "--rm", "--network", "web", "--mac-address", "00:00:5e:00:53:01", IMAGE, "true"
    )
    assert "--mac-address" in said
    said = one.host.refuses("container", "attach", "--network", "inner", "first").stderr
    assert "docker network connect inner first" in said

    two.docker("network", "connect", "inner", "second")
    two.docker("network", "connect", "tulle", "second")
    wait_reached(two, "closed", address(two, "second", "inner"))
    shared = start(one, "shared")
    wait_reached(two, "second", shared)
    assert not pings(two, "closed", shared)

    wanted = ("run", "--rm", "--network", "web", "--ip", first, IMAGE, "true")
    one.docker("stop", "first")
    said = refusal(three, *wanted)
    assert f"{first} belongs to the container first on" in said
    assert f"({one.host.short}); `docker rm` frees it" in said
    one.docker("start", "first")
    assert address(one, "first", "web") == first

    start(three, "witness", network="web")
    for engine, name in ((one, "first"), (two, "second")):
        engine.docker("restart", "--time", "0", name)
    for found in (first, second):
        wait_reached(three, "witness", found)
    one.host.stop()
    wait_reached(three, "witness", first)
    assert not pings(three, "witness", address(two, "closed", "inner"))
    one.host.relaunch()
    one.docker("restart", "--time", "0", "first")
    wait_reached(three, "witness", first)
    one.docker("rm", "--force", "first")
    wait_until(lambda: three.docker(*wanted), what=f"{first} is free for all hosts")


def test_docker_chooses_no_address_of_another_host(joined: list[Engine]) -> None:
    """In the engine where a network was created, Docker would choose the lowest address again and again."""
    one, two, _ = joined
    one.docker("network", "create", "-d", "tulle", *KEEP_ID, "low")
    wait_until(lambda: "low" in networks(two))
    subnet = IPv4Network(networks(one)["low"])
    taken = [start(two, f"chosen{number}", "--ip", subnet[number], network="low") for number in (2, 3)]
    wait_replaced(one, "low")
    assert start(one, "mine", network="low") not in taken
    wait_reached(one, "mine", taken[0])


def test_docker_has_chosen_addresses_before_another_host_did(joined: list[Engine]) -> None:
    """Docker's next address is taken then: the message helps, and restarts work until tulle can take over."""
    one, two, _ = joined
    one.docker("network", "create", "-d", "tulle", "--subnet", "10.98.3.0/24", *KEEP_ID, "low")
    wait_until(lambda: "low" in networks(two))
    start(one, "first", network="low")
    taken = start(two, "chosen", "--ip", "10.98.3.3", network="low")
    wait_until(lambda: "10.98.3.3 belongs to" in refusal(one, "run", "--network", "low", IMAGE, "true"))
    said = refusal(one, "run", "--network", "low", IMAGE, "true")
    free = said.partition("add --ip ")[2].partition(". ")[0]
    one.docker("run", "--rm", "--network", "low", "--ip", free, IMAGE, "true")
    one.docker("restart", "--time", "0", "first")
    one.docker("stop", "first")
    wait_replaced(one, "low")
    wait_until(lambda: one.docker("start", "first", check=False).returncode == 0)
    start(one, "second", network="low")
    wait_reached(one, "second", taken)


def test_networks_of_stopped_containers_stay_when_another_host_removes_unused_ones(
    joined: list[Engine],
) -> None:
    one, two, three = joined
    for name in ("needed", "unused"):
        two.docker("network", "create", "-d", "tulle", name)
    wait_networks(joined, "needed", "unused")
    start(two, "web", network="needed")
    two.docker("stop", "web")
    one.docker("network", "prune", "--force")
    wait_until(lambda: all("unused" not in networks(engine) for engine in joined))
    wait_networks(joined, "needed")
    two.docker("start", "web")
    start(three, "client", network="needed")
    wait_reached(three, "client", "web")
    two.docker("stop", "web")
    three.docker("rm", "--force", "client")
    remove(two, "needed")
    wait_networks(joined)


def test_a_network_that_was_removed_by_name_stays_removed(joined: list[Engine]) -> None:
    """Stopped containers do not bring it back, on any host, whatever is pruned later."""
    one, two, three = joined
    one.docker("network", "create", "-d", "tulle", "gone")
    wait_networks(joined, "gone")
    for engine in (one, two):
        start(engine, "web", network="gone")
        engine.docker("stop", "web")
    remove(one, "gone")
    wait_networks(joined)
    for engine in joined:
        engine.docker("network", "prune", "--force")
    three.docker("network", "create", "-d", "tulle", "later")
    wait_networks(joined, "later")


def test_a_network_in_use_elsewhere_is_removed_here_until_it_is_created_again(joined: list[Engine]) -> None:
    one, two, _ = joined
    create = ("network", "create", "-d", "tulle")
    one.docker(*create, "kept")
    wait_networks(joined, "kept")
    web = start(two, "web", network="kept")
    wait_until(lambda: one.host.json("network", "inspect", "kept")["hosts"], what="the use is known")
    one.docker("network", "rm", "kept")
    one.docker(*create, "other")
    wait_until(lambda: "other" in networks(two))
    wait_until(
        lambda: networks(one) == {"other": networks(two)["other"]}, what="only the new network is here"
    )
    one.docker(*create, "kept")
    wait_networks(joined, "kept", "other")
    start(one, "client", network="kept")
    wait_reached(one, "client", web)


def test_a_project_moves_to_a_network_that_other_hosts_have(joined: list[Engine]) -> None:
    """First the engine has a network of its own with that name, which it replaces then."""
    one, two, _ = joined
    two.docker("network", "create", "--subnet", "10.98.6.0/24", "shop")
    one.docker("network", "create", "-d", "tulle", "shop")
    former = start(one, "db", network="shop")
    two.run("app", options=["--network", "shop"])
    wait_until(lambda: "shop.tulle" in networks(two), what="the network has another name here")
    assert "`docker network connect shop.tulle CONTAINER`" in two.host.view("status")
    two.docker("network", "connect", "shop.tulle", "app")
    wait_reached(two, "app", former)

    # A tool updates the container: it repeats the MAC address that tulle gave the former one.
    given = one.inspect("db")["NetworkSettings"]["Networks"]["shop"]["MacAddress"]
    one.docker("rm", "--force", "db")
    other = start(one, "other", network="shop")
    db = start(one, "db", "--mac-address", given, network="shop")
    for found in (other, db):
        wait_reached(two, "app", found)

    two.docker("rm", "--force", "app")
    assert two.api("DELETE", "/networks/shop")[0] == 204
    two.api("POST", "/networks/create", {"Name": "shop", "Driver": "tulle", "CheckDuplicate": True})
    wait_networks(joined, "shop")
    wait_until(lambda: "no problems" in two.host.view("status"), what="nothing is left to report")
    start(two, "app", network="shop")
    wait_reached(two, "app", db)
    assert [one["Name"] for one in two.api("GET", "/networks")[1]].count("shop") == 1


def test_two_networks_cannot_have_one_subnet(joined: list[Engine]) -> None:
    one, two, _ = joined
    one.docker("network", "create", "-d", "tulle", "--subnet", "10.98.4.0/24", "first")
    wait_networks(joined, "first")
    subnet = ("--subnet", "10.98.4.128/25", "second")
    said = refusal(two, "network", "create", "-d", "tulle", *subnet)
    assert "the network first has the subnet 10.98.4.0/24 already; choose another --subnet" in said
    assert "choose another --subnet" in two.host.refuses("network", "create", *subnet).stderr


def test_networks_with_one_subnet_from_both_sides_of_a_partition_are_reported(joined: list[Engine]) -> None:
    one, two, three = joined
    lab = one.host.lab
    lab.partition([one.host], [two.host, three.host])
    for engine, name in ((one, "left"), (two, "right")):
        engine.docker("network", "create", "-d", "tulle", "--subnet", "10.98.5.0/24", name)
    lab.heal()
    said = "the networks left (10.98.5.0/24) and right (10.98.5.0/24) overlap"
    for engine in joined:
        wait_until(lambda: said in engine.host.view("status"), 60, what="what to do is said")  # noqa: B023


def test_running_containers_keep_names_and_addresses_when_the_state_was_lost(joined: list[Engine]) -> None:
    """Before and after somebody removes the old name of the host."""
    one, two, _ = joined
    one.docker("network", "create", "-d", "tulle", "kept")
    wait_until(lambda: all("kept" in networks(engine) for engine in joined))
    start(one, "asker", network="kept")
    there = start(two, "db", network="kept")
    short_id = two.inspect("db")["Id"][:12]
    former = two.host.report()["Router"]["Name"]
    two.host.kill()
    two.host.forget_state()
    two.host.relaunch()
    two.host.lab.wait_connected([one.host, two.host])
    name = two.host.report()["Router"]["Name"]

    def named() -> bool:
        entries = one.host.report()["DNS"]["Entries"]
        ours = (entry for entry in entries if entry["Origin"] == name and entry["Address"] == str(there))
        return {entry["Hostname"] for entry in ours} == {
            f"{one}.kept.tulle.internal." for one in ("db", short_id)
        }

    wait_until(named, 90, "its name is announced again, on its network only")
    one.host.tulle("host", "rm", "--force", former)
    wait_until(lambda: not two.host.report()["IPAM"]["PendingClaims"], what="its address is held")
    wait_resolved(one, "asker", "db", there)


def test_unhealthy_and_exited_containers_are_not_found(joined: list[Engine]) -> None:
    one, two, _ = joined
    one.docker("network", "create", "-d", "tulle", "fit")
    wait_until(lambda: all("fit" in networks(engine) for engine in joined))
    check = ["--health-cmd", "test ! -e /sick", "--health-interval", "1s", "--health-retries", "1"]
    here = start(one, "web1", "--network-alias", "web", *check, network="fit")
    there = start(two, "web2", "--network-alias", "web", *check, network="fit")
    start(two, "asker", network="fit")
    wait_resolved(two, "asker", "web", here, there)
    one.inside("web1", "touch", "/sick")
    wait_resolved(two, "asker", "web", there)
    two.docker("kill", "web2")
    wait_resolved(two, "asker", "web", here)
    one.inside("web1", "rm", "/sick")
    two.docker("start", "web2")  # it may have another address now
    wait_resolved(two, "asker", "web", here, address(two, "web2", "fit"))


def test_a_new_replica_is_not_found_before_its_health_check_has_passed(joined: list[Engine]) -> None:
    one, two, _ = joined
    check = ["--health-cmd", "test -e /ready", "--health-interval", "1s", "--health-start-period", "600s"]
    options = ["--network-alias", "web", *check]
    old = start(one, "web1", *options)
    wait_until(lambda: one.host.knows("web") == {old}, what="the only replica is found, though it starts")
    one.inside("web1", "touch", "/ready")
    wait_until(lambda: one.inspect("web1")["State"]["Health"]["Status"] == "healthy")
    new = start(two, "web2", "--hostname", "registered-last", *options)
    for engine in (one, two):
        wait_until(lambda: engine.host.knows("registered-last"), what="the new replica has its names")  # noqa: B023
        assert engine.host.knows("web") == {old}
    two.inside("web2", "touch", "/ready")
    wait_until(lambda: one.host.knows("web") == {old, new})


COMPOSE = """
version: "3"
services:
  db:
    image: busybox:lab
    command: sh -c 'echo $$PROJECT >/tmp/name && exec httpd -f -p 80 -h /tmp'
    environment: [PROJECT]
  app:
    image: busybox:lab
    command: sleep 1000
networks:
  default:
    driver: tulle
"""
PROJECTS = ("red", "blue")

LISTEN = """
import os, socket, sys
wire = socket.socket(socket.AF_PACKET, socket.SOCK_RAW)
wire.bind(("eth0", 3))
wire.settimeout(1)
print("ready", flush=True)
while True:
    try:
        frame, where = wire.recvfrom(2048)
    except TimeoutError:
        if os.path.exists(sys.argv[1]):
            break
        continue
    if where[2] != socket.PACKET_OUTGOING and b"from another project" in frame:
        print(frame.hex(), flush=True)
"""

SEND = """
import itertools, socket, sys
own, *others = [bytes.fromhex(word.replace(":", "")) for word in sys.argv[1:]]
wire = socket.socket(socket.AF_PACKET, socket.SOCK_RAW)
wire.bind(("eth0", 3))
everybody, group = b"\\xff" * 6, bytes.fromhex("01005e010203")
for to, name in itertools.product((everybody, group, *others), (own, *others)):
    for kind in ("0806", "88b6", "81000000" "0806", "8100000081000000" "0806"):
        head = to + name + bytes.fromhex(kind + "0001080006040002") + name
        wire.send(head + bytes(16) + b"from another project")
"""


def test_two_copies_of_a_compose_project_never_see_each_other(joined: list[Engine]) -> None:
    """On three engines, without 'external:'; even when one sends packets of its own making."""
    file = joined[0].host.directory / "docker-compose.yml"
    file.write_text(COMPOSE)

    def compose(engine: Engine, project: str, *words: object) -> None:
        command = ["/usr/bin/docker-compose", "--file", file, "--project-name", project, *words]
        engine.host.run(*command, env={**engine.host.environment(), "PROJECT": project}, timeout=120)

    for engine in joined:
        for project in PROJECTS:
            compose(engine, project, "up", "--detach")
        wait_networks(joined, *(f"{project}_default" for project in PROJECTS))
    for engine in joined:
        for project in PROJECTS:
            app, zone = f"{project}_app_1", f"{project}_default.tulle.internal"
            databases = [address(one, f"{project}_db_1", f"{project}_default") for one in joined]
            wait_resolved(engine, app, f"db.{zone}", *databases)
            for name in ("db", databases[0]):
                assert read(engine, app, name) == project
    joined[0].docker("stop", "red_db_1")
    assert read(joined[0], "red_app_1", "db") == "red"
    check_nothing_is_heard(joined)
    for engine in joined[1:]:
        engine.docker("stop", "--time", "0", "red_db_1")
    for engine in joined:
        wait_until(lambda: resolved(engine, "red_app_1", "db") == set())  # noqa: B023


def read(engine: Engine, container: str, server: object) -> str:
    """What the server answers, as soon as it does."""
    command = ("timeout", "5", "wget", "-qO-", f"http://{server}/name")
    return wait_until(lambda: engine.inside(container, *command), what=f"{server} answers")


def check_nothing_is_heard(joined: list[Engine]) -> None:
    """What a container of one project sends, in whatever name, comes to none of the other."""
    end = joined[0].host.directory / "heard-enough"
    macs = [mac(engine, "blue_app_1") for engine in joined]

    def python(engine: Engine, container: str, script: str, *words: object) -> list[object]:
        return ["nsenter", "-t", engine.pid(container), "-n", sys.executable, "-c", script, *words]

    listeners = [
        engine.host.start(*map(str, python(engine, "blue_app_1", LISTEN, end)), output=subprocess.PIPE)
        for engine in joined
    ]
    for listener in listeners:
        assert listener.stdout is not None
        assert listener.stdout.readline() == "ready\n"
    for engine in joined:
        engine.host.run(*map(str, python(engine, "red_app_1", SEND, mac(engine, "red_app_1"), *macs)))
    heard: list[str] = []
    engine = joined[2]
    engine.host.run(*map(str, python(engine, "blue_app_1", SEND, mac(engine, "blue_app_1"))))
    for listener in listeners[:2]:  # what was sent last arrives last
        assert listener.stdout is not None
        heard.append(listener.stdout.readline())
    end.touch()
    for listener in listeners:
        assert listener.stdout is not None
        heard += listener.stdout.read().split()
    own = macs[2].replace(":", "")
    assert all(frame[12:24] == own for frame in heard)


def mac(engine: Engine, container: str) -> str:
    (found,) = engine.inspect(container)["NetworkSettings"]["Networks"].values()
    return str(found["MacAddress"])


def test_equal_networks_from_both_sides_of_a_partition_are_one(joined: list[Engine]) -> None:
    """The API shows the subnet of ``chosen`` like a subnet that Docker has chosen."""
    one, two, three = joined
    create, lab = ("network", "create", "-d", "tulle"), one.host.lab
    lab.partition([one.host], [two.host, three.host])
    for engine in (one, two):
        engine.docker(*create, "shop")
        engine.docker(*create, "--subnet", "172.28.0.0/16", "--gateway", "172.28.0.1", "chosen")
        wait_replaced(engine, "chosen")
        for network in ("shop", "chosen"):
            start(engine, f"{network}-{engine.host.short}", network=network)
    lab.heal()
    lab.wait_connected(lab.hosts)
    wait_networks(joined, "shop", "chosen")
    assert networks(three)["chosen"] == "172.28.0.0/16"
    for network in ("shop", "chosen"):
        wait_reached(one, f"{network}-{one.host.short}", f"{network}-{two.host.short}")


def wait_replaced(engine: Engine, name: str) -> None:
    wait_until(lambda: engine.api("GET", f"/networks/{name}")[1].get("IPAM", {}).get("Driver") == "tulle")


def test_different_networks_with_one_name_from_both_sides_of_a_partition(joined: list[Engine]) -> None:
    """Containers stay on theirs; later containers join the same one everywhere."""
    one, two, three = joined
    lab = one.host.lab
    lab.partition([one.host], [two.host, three.host])
    for engine in (one, two):
        engine.docker("network", "create", "-d", "tulle", "--label", f"side={engine.host.short}", "twice")
        wait_replaced(engine, "twice")
    mates = start(one, "mate1", network="twice"), start(two, "mate2", network="twice")
    wait_until(lambda: "twice" in networks(three))
    start(three, "mate3", network="twice")
    wait_reached(three, "mate3", mates[1])
    before = {engine: (chosen(engine), engine_id(engine)) for engine in joined}
    lab.heal()
    for engine in joined:
        wait_until(lambda: len(engine.host.json("network", "ls")["networks"]) == 2, what="both are known")  # noqa: B023
    wait_reached(three, "mate3", mates[1])
    for engine, name, stranger in ((one, "mate1", "mate2"), (three, "mate3", "mate1")):
        wait_until(lambda: stranger in engine.host.view("dns"))  # noqa: B023
        wait_until(lambda: resolved(engine, name, stranger) == set(), what="no stranger is found")  # noqa: B023
    for engine, name in ((one, "mate1"), (two, "mate2"), (three, "mate3")):
        engine.docker("rm", "--force", name)
    others = [engine for engine in joined if before[engine][0] != chosen(engine)]
    assert others
    for engine in others:
        wait_until(lambda: engine_id(engine) not in ("", before[engine][1]), what="it joins the others")  # noqa: B023
    wait_until(lambda: len(one.host.json("network", "ls")["networks"]) == 1, what="one of them is removed")
    here = start(one, "mate1", network="twice")
    start(three, "mate3", network="twice")
    wait_reached(three, "mate3", here)


def chosen(engine: Engine) -> str:
    """The id of the network that the host takes for the one of this name."""
    return str(engine.host.json("network", "inspect", "twice")["id"])


def engine_id(engine: Engine) -> str:
    """The engine's id for its network of this name, empty if it has none."""
    return str(engine.api("GET", "/networks/twice")[1].get("Id", ""))
