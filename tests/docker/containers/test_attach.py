"""`tulle container attach` and related commands for Docker containers, by ID, ID prefix or name."""

import json
from collections.abc import Iterator

import pytest

from lab import Lab, wait_until
from lab.engines import Engine
from tulle.runtimes.docker.client import DEFAULT_SOCKET


@pytest.fixture
def name(engine_pair: list[Engine], request: pytest.FixtureRequest) -> Iterator[str]:
    """A name for the containers of one test, which are gone after it, with all that they had."""
    made = request.function.__name__.removeprefix("test_")[:30]
    yield made
    for engine in engine_pair:
        found = engine.docker("ps", "--all", "--quiet", "--filter", f"name={made}").stdout.split()
        if found:
            engine.docker("rm", "--force", *found)
            wait_until(lambda engine=engine: not held(engine), what="nothing is held any more")


@pytest.fixture(scope="module")
def engine_pair(joined: list[Engine]) -> list[Engine]:
    return joined


def held(engine: Engine) -> list[str]:
    """The containers that hold an address on this host."""
    return [row["containerid"] for row in json.loads(engine.host.http("GET", "/ip")[1])["owned"]]


def attached(engine: Engine, container: str) -> list[str]:
    """What `tulle container attach` printed for a container, and the container has indeed."""
    printed = engine.host.tulle("container", "attach", container).split()
    shown = engine.inside(container, "ip", "-4", "address", "show", "tulle0")
    assert all(f"inet {address}/" in shown for address in printed)
    return printed


def test_containers_of_two_hosts_reach_each_other_by_name(engine_pair: list[Engine], name: str) -> None:
    one, two = engine_pair
    resolver = one.host.tulle("proxy", "dns-args").split()
    one.run(f"{name}-a", options=resolver)
    ident = two.run(f"{name}-b", options=[*resolver, "--hostname", "db"])
    one.host.tulle("container", "attach", f"{name}-a")
    [address] = two.host.tulle("container", "attach", ident[:8]).split()
    wait_until(lambda: one.host.knows("db"), what="the name arrives")
    assert {str(ip) for ip in one.host.knows("db")} == {address}
    wait_until(lambda: one.inside(f"{name}-a", "ping", "-c", "1", "-W", "5", "db"), what="db answers")
    wait_until(lambda: two.host.knows(f"{name}-a"), what="its own name is the container's")


def test_ps_shows_ids_as_docker_does(engine_pair: list[Engine], name: str) -> None:
    engine = engine_pair[0]
    ident = engine.run(name)
    [address] = attached(engine, name)
    row = next(line for line in engine.host.tulle("ps").splitlines() if line.startswith(ident[:12] + " "))
    assert row.split()[2:] == [f"{address}/12", f"({name})"]
    for text in (name, "Docker: connected", "NetworkDriver: running", "Proxy: running"):
        wait_until(lambda: text in engine.host.view("status"), what=f"status says {text}")  # noqa: B023
    for word in (name, ident, ident[:5]):
        assert engine.host.tulle("ps", word) == row
    assert engine.host.tulle("container", "detach", ident[:10]) == address
    assert engine.host.tulle("ps", name) == ""
    assert "tulle0" not in engine.inside(name, "ip", "link")


def test_names_are_added_and_removed_by_docker_name(engine_pair: list[Engine], name: str) -> None:
    engine = engine_pair[0]
    engine.run(name)
    [address] = attached(engine, name)
    engine.host.tulle("dns", "add", name, "-h", "other")
    assert engine.host.tulle("dns", "lookup", "other") == address
    engine.host.tulle("dns", "rm", name)
    assert not engine.host.knows("other")
    engine.host.tulle("dns", "add", name)
    assert engine.host.tulle("dns", "lookup", name) == address


@pytest.mark.parametrize(
    ("options", "name_in_dns"),
    [
        (["--hostname", "chosen"], "chosen"),
        (["--hostname", "full.tulle.internal"], "full"),
        (["--hostname", "split", "--domainname", "tulle.internal"], "split"),
        (["--hostname", "elsewhere.example.com"], None),  # its container name
    ],
)
def test_a_chosen_host_name_becomes_a_dns_name(
    engine_pair: list[Engine], name: str, options: list[str], name_in_dns: str | None
) -> None:
    engine = engine_pair[0]
    engine.run(name, options=options)
    attached(engine, name)
    [row] = engine.host.json("ps", name)
    assert row["Names"] == [f"{name_in_dns or name}.tulle.internal."]


def test_a_refused_attach_gives_a_one_line_error(engine_pair: list[Engine], name: str) -> None:
    host, engine = engine_pair[0].host, engine_pair[0]
    assert "has no container 'nosuch'" in host.refuses("container", "attach", "nosuch").stderr
    engine.docker("create", "--name", f"{name}-created", engine.image, "true")
    assert "does not run; start it first" in host.refuses("container", "attach", f"{name}-created").stderr
    engine.run(f"{name}-host", options=["--net", "host"])
    assert "this host's own network" in host.refuses("container", "attach", f"{name}-host").stderr
    parent = engine.run(f"{name}-parent")
    engine.run(f"{name}-child", options=["--net", f"container:{name}-parent"])
    assert f"attach that one: {parent[:12]}" in host.refuses("container", "attach", f"{name}-child").stderr
    for refused in ("container detach nosuch", "ps nosuch", "dns add nosuch", "dns rm nosuch"):
        failed = host.refuses(*refused.split())
        assert (failed.returncode, len(failed.stderr.splitlines())) == (1, 1)


def test_ps_lists_who_shares_a_network_until_its_owner_has_a_new_one(
    engine_pair: list[Engine], name: str
) -> None:
    engine = engine_pair[0]
    parent = engine.run(f"{name}-parent")
    child = engine.run(f"{name}-child", options=["--net", f"container:{name}-parent"])
    engine.host.tulle("container", "attach", parent)
    wait_until(lambda: child[:12] in engine.host.view("ps"), what="both are listed")
    engine.docker("restart", "--time", "0", parent)

    def listed() -> list[bool]:
        shown = engine.host.view("ps")
        return [ident[:12] in shown for ident in (parent, child)]

    wait_until(lambda: listed() == [True, False], what="the owner alone is attached again")


def test_a_container_without_any_network_can_be_attached(engine_pair: list[Engine], name: str) -> None:
    engine = engine_pair[0]
    engine.run(name, options=["--net", "none"])
    assert attached(engine, name)


def test_the_default_socket_is_the_one_of_docker() -> None:
    assert DEFAULT_SOCKET == "/var/run/docker.sock"


def test_addresses_that_scripts_allocated_are_released_with_the_container(
    engine_pair: list[Engine], name: str
) -> None:
    """As in Weave Net: an address and a name under a full id, without any interface of ours."""
    engine = engine_pair[0]
    ident = engine.run(name)
    status, address = engine.host.http("POST", f"/ip/{ident}?check-alive=true")
    assert status == 200
    ip = address.partition("/")[0]
    engine.host.http("PUT", f"/name/{ident}/{ip}?fqdn=scripted.tulle.internal")
    assert engine.host.tulle("dns", "lookup", "scripted") == ip
    assert engine.host.http("POST", f"/ip/{'0' * 64}?check-alive=true") == (200, "cancelled")
    engine.docker("rm", "--force", name)
    wait_until(lambda: not held(engine) and not engine.host.knows("scripted"), what="both are gone")


def test_the_hosts_file_has_the_requested_entries(engine_pair: list[Engine], name: str) -> None:
    engine = engine_pair[0]
    engine.run(name, options=["--hostname", "box"])
    address = engine.host.tulle(
        "container", "attach", "--rewrite-hosts", "--add-host", "other:10.1.2.3", name
    )
    for _ in range(2):
        rows = [line.split() for line in engine.inside(name, "cat", "/etc/hosts").splitlines()]
        assert [row[0] for row in rows if "box" in row] == [address]
        assert ["10.1.2.3", "other"] in rows
        engine.docker("restart", "--time", "0", name)
        wait_until(lambda: "10.1.2.3" in engine.inside(name, "cat", "/etc/hosts"), what="it is written again")


def test_the_docker_integration_can_be_turned_off(lab: Lab) -> None:
    host = lab.host()
    host.launch("--docker-api", "")
    failed = host.refuses("container", "attach", "web")
    assert "web would be a Docker container" in failed.stderr
    assert len(failed.stderr.splitlines()) == 1


def reaches(engine: Engine, container: str, target: str) -> bool:
    """Tried from the container's network, whatever else it has."""
    inside = ("nsenter", "-n", "-t", engine.pid(container))
    return engine.host.run(*inside, "ping", "-nqc1", "-W2", target, check=False).returncode == 0


def test_attach_and_docker_connect_the_same_container(engine_pair: list[Engine], name: str) -> None:
    """In both orders, to the same subnet, and over a restart: each has an interface and an address."""
    one, two = engine_pair
    far = two.run(f"{name}-far", options=["--network", "tulle"])
    first, second = f"{name}-1", f"{name}-2"
    one.run(first)
    one.run(second, options=["--network", "tulle"])
    addresses = {box: one.host.tulle("container", "attach", box) for box in (first, second)}
    one.docker("network", "connect", "tulle", first)

    def check(*boxes: str) -> None:
        for box in boxes:
            place = one.inspect(box)["NetworkSettings"]["Networks"].get("tulle")
            for address in [addresses[box], *([place["IPAddress"]] if place else [])]:
                wait_until(lambda: reaches(two, far, address), what=f"{box} answers at {address}")  # noqa: B023

    check(first, second)
    one.docker("restart", "--time", "0", first, second)
    check(first, second)
    one.docker("network", "disconnect", "tulle", first)
    one.host.tulle("container", "detach", second)
    check(first)
    kept = one.inspect(second)["NetworkSettings"]["Networks"]["tulle"]["IPAddress"]
    wait_until(lambda: reaches(two, far, kept), what=f"{second} answers at the address that it keeps")
    assert not reaches(two, far, addresses[second])
