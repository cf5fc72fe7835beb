"""A new user's first commands, as the help spells them, on hosts without systemd."""

import shlex
from collections.abc import Iterator

import pytest

from lab import Host, Lab, wait_until
from lab.mode import INIT


def table(host: Host, line: str) -> list[str]:
    return [" ".join(row.split()) for row in host.tulle(*line.split()).splitlines()]


@pytest.fixture
def hosts(lab: Lab) -> Iterator[list[Host]]:
    """``init`` and ``join`` leave daemons in the background."""
    first, second = lab.make_hosts(2)
    first.tulle(*INIT)
    try:
        command = shlex.split(first.tulle("host", "invite"))
        assert command[:2] == ["tulle", "join"]
        assert second.json(*command[1:])["peers"]
        try:
            yield [first, second]
        finally:
            second.tulle("daemon", "stop")
    finally:
        first.tulle("daemon", "stop")


@pytest.mark.smoke("membership")
def test_from_init_to_a_published_port(hosts: list[Host]) -> None:
    first, second = hosts

    def has_transport() -> bool:
        """A host counts as connected only when both ends have reported their transport."""
        rows = first.json("host", "ls")["hosts"]
        return any(row["encrypted"] and row["state"] == "connected" for row in rows)

    wait_until(has_transport)
    web = second.container("web")
    address = second.tulle("container", "attach", "--hostname", "web", web.reference)

    here, there = first.json("host", "ls")["hosts"]
    assert (here["state"], here["containers"]) == ("here", [])
    assert (there["state"], there["address"]) == ("connected", str(second.address))
    assert table(first, "hosts list")[0] == "NAME ADDRESS STATE TRANSPORT RTT VERSION CONTAINERS"
    assert first.json("container", "ls") == {"containers": []}
    assert address in wait_until(lambda: table(first, "container ls --all-hosts")[1:])[0]
    wait_until(lambda: any(row.startswith(f"web {address} ") for row in table(first, "dns ls")))

    first.tulle("port", "add", "8443", "web:80")
    first.tulle("gateway", "add", "192.168.8.0/24", there["id"])
    second.tulle("policy", "add", web.reference, "outside:80")
    assert first.json("port", "ls")["ports"]
    assert first.json("gateway", "ls")["gateways"][0]["subnet"] == "192.168.8.0/24"
    assert '"subnet": "192.168.8.0/24"' in first.tulle("gateway", "--json", "ls")
    assert wait_until(lambda: first.json("policy", "ls")["containers"])[0]["allow"] == ["outside:80"]
    first.tulle("port", "rm", "8443")
    first.tulle("gateway", "remove", "192.168.8.0/24")
    second.tulle("policy", "reset", web.reference)
    assert not first.json("port", "ls")["ports"]
    assert not first.json("gateway", "ls")["gateways"]
    assert "outside" not in first.tulle("policy", "ls")

    first.tulle("network", "create", "--default-deny", "--subnet", "10.9.0.0/24", "shop")
    assert table(first, "network ls")[1:] == [
        "tulle 10.32.0.0/12 no no all (shared)",
        "shop 10.9.0.0/24 no yes -",
    ]
    assert first.tulle("network", "connect", "shop", first.container("db").reference).startswith("10.9.0.")
    assert "is ready on port" in first.tulle("logs")


def test_a_refused_join_changes_nothing_and_can_be_repeated(lab: Lab) -> None:
    (first,) = lab.cluster(1, "--password", "the-right-password")
    second, file = lab.host(), lab.directory / "password"
    file.write_text("another-password\n")
    try:
        said = second.refuses("join", "--password-file", file, first.address).stderr
        assert "no host has admitted this host, so nothing has changed: " in said
        assert "another password" in said
        assert not second.state.exists(), "no daemon was started for that"
        token = first.json("host", "invite")
        first.tulle("token", "rm", token["id"])
        assert "was cancelled" in second.refuses("join", "--token", token["invitation"], first.address).stderr
        assert "the daemon is not running" in second.refuses("status").stderr
        assert "tulle" not in second.run("ip", "link").stdout
        assert {file.name for file in second.state.iterdir()} <= {"lock", "wait", "tulle.log"}

        join = shlex.split(first.tulle("host", "invite"))[1:]
        second.tulle(*join)
        assert (second.state / "password").exists()
        assert "already, so there is nothing to do" in second.refuses(*join).stderr
    finally:
        second.tulle("cluster", "leave", "--force")
