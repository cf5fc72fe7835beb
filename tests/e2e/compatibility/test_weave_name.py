"""The executable under the name `weave`: a Weave Net script, line by line, on two hosts."""

import json
from collections.abc import Generator
from ipaddress import IPv4Address

import pytest

from e2e.weave_host import WeaveHost
from lab import Lab, wait_until
from testlib.advice import followed
from tulle.problems import Code


@pytest.fixture(scope="module")
def pair() -> Generator[tuple[WeaveHost, WeaveHost]]:
    """Two hosts that were launched as the script's users do: set up first, in the background."""
    with Lab() as lab:
        one, two = (WeaveHost(host) for host in lab.make_hosts(2))
        one("setup")
        one("launch --nickname h1 --no-restart --proxy=false --plugin=false", WEAVE_MTU="1300")
        two(f"launch --nickname h2 {one.host.address}", WEAVE_NO_FASTDP="1", WEAVE_MTU="1300")
        lab.wait_connected([one.host, two.host])
        yield one, two
        for host in (one, two):
            host("stop")


def test_the_names_are_those_of_weave_net(pair: tuple[WeaveHost, WeaveHost]) -> None:
    one, _ = pair
    box = one.host.container("names")
    address = one(f"attach {box.reference}")
    shown = box.run("ip", "-o", "-4", "address", "show", "ethwe").stdout
    assert f"inet {address}/12 " in shown
    assert "mtu 1300" in box.run("ip", "link", "show", "ethwe").stdout
    assert "state UP" in one.host.run("ip", "link", "show", "weave").stdout
    assert one("report -f {{.DNS.Domain}}") == "weave.local."
    assert one("dns-args") == "--dns=169.254.53.53 --dns-search=weave.local."
    assert box.resolve(f"{box.name}.weave.local") == box.resolve(box.name) != []


def test_a_weave_net_script_runs_through(pair: tuple[WeaveHost, WeaveHost]) -> None:
    one, two = pair
    a, b = one.host.container("a"), two.host.container("b")
    one("prime")
    assert one(f"attach --without-dns 10.2.1.1/24 net:default {a.reference}").split()[0] == "10.2.1.1"
    assert two(f"attach ip:10.2.1.2/24 {b.reference}") == "10.2.1.2"
    assert wait_until(lambda: a.pings("10.2.1.2"))
    two(f"dns-add 10.2.1.2 {b.reference} -h db.weave.local")
    wait_until(lambda: one("dns-lookup db") == "10.2.1.2", what="the name is known on the other host")
    two(f"dns-remove {b.reference} -h db.weave.local")
    listed = one(f"ps {a.reference}").split()
    assert (listed[0], listed[2]) == (a.reference, "10.2.1.1/24")
    gate = one("expose -h gate.weave.local")
    mac = one.host.run("ip", "-br", "link", "show", "weave").stdout.split()[2]
    assert one("ps").splitlines()[0] == f"weave:expose {mac} {gate}/12"
    assert one("hide") == gate
    assert one("ps").splitlines()[0] == f"weave:expose {mac}"
    assert "10.2.1.1" in one(f"detach net:default 10.2.1.1/24 {a.reference}").split()
    assert one("connect 10.99.0.77") == one("forget 10.99.0.77") == ""
    assert "(h2)" in one("status peers")
    assert "Service: ipam" in one("status")
    assert one("--local status targets") == ""


def test_removing_what_is_already_gone_stops_no_script(pair: tuple[WeaveHost, WeaveHost]) -> None:
    """With ``set -e``."""
    one, _ = pair
    for line in (
        "dns-lookup nobody",
        "dns-remove 10.9.9.9 -h nobody",
        "forget 10.99.0.99",
        "rmpeer nobody",
        "hide",
    ):
        assert one(line) == ""


def test_the_fast_path_can_be_turned_off(pair: tuple[WeaveHost, WeaveHost]) -> None:
    one, _ = pair
    template = '{{range .Router.Connections}}{{if eq .State "established"}}{{.Attrs.name}} {{end}}{{end}}'
    wait_until(lambda: one(f"report -f '{template}'") == "sleeve", what="the sleeve carries")


@pytest.mark.parametrize(
    ("line", "words"),
    [
        ("launch-router", "there is one daemon with everything in it"),
        ("run busybox", "start it with `docker`"),
        ("docker-bridge-ip", "`dns-args` prints"),
        ("launch --awsvpc", "there is no --awsvpc"),
        ("env", "the Docker API proxy is not running"),
        ("config", "the Docker API proxy is not running"),
        ("launch", "a daemon is already running"),
    ],
)
def test_unsupported_commands_give_a_one_line_error(
    pair: tuple[WeaveHost, WeaveHost], line: str, words: str
) -> None:
    done = pair[0].tried(line)
    assert done.returncode in (1, 2)
    assert words in done.stderr
    assert (done.stdout, done.stderr.count("\n")) == ("", 1)


def test_a_launch_without_systemd_says_that_it_ends_at_a_reboot(lab: Lab) -> None:
    host = WeaveHost(lab.host())
    for flag, is_noted in ("", True), ("--no-restart", False):
        assert ("nothing starts this daemon at boot" in host.tried(f"launch {flag}").stderr) == is_noted
        host("stop")


def test_a_host_that_joins_the_domain_weave_local_gets_weave_nets_names(lab: Lab) -> None:
    first, second = lab.make_hosts(2)
    WeaveHost(first)("launch")
    second.tulle("join", "--unauthenticated", first.address)
    box = second.container("box")
    WeaveHost(second)(f"attach {box.reference}")
    assert "state UP" in box.run("ip", "link", "show", "ethwe").stdout
    assert "state UP" in second.run("ip", "link", "show", "weave").stdout

    second.tulle("daemon", "stop")
    refusal = second.refuses("daemon", "run").stderr
    second.tulle("daemon", "run", *refusal.partition("start it with ")[2].partition(". ")[0].split())
    later = second.container("later")
    WeaveHost(second)(f"attach {later.reference}")
    assert "state UP" in later.run("ip", "link", "show", "ethwe").stdout


@pytest.mark.parametrize("command", ["init", "join --unauthenticated 10.99.0.77"])
def test_a_host_that_weave_net_uses_is_not_set_up(lab: Lab, command: str) -> None:
    host = lab.host()
    host.ip("link add weave type bridge")
    host.ip("link add vethwe-bridge master weave type veth peer name vethwe-datapath")
    assert "run Weave Net's `weave reset`" in host.refuses(*command.split()).stderr
    assert not (host.state / "tulle.db").exists()


@pytest.mark.parametrize(
    "options",
    [
        "",
        "--name 02:00:00:00:00:02 --ipalloc-init seed=02:00:00:00:00:01,02:00:00:00:00:02",
    ],
    ids=["alone", "beside-others"],
)
def test_containers_that_weave_net_left_connected_are_reported(lab: Lab, options: str) -> None:
    """Who replaces Weave Net without ``weave reset`` has them on the bridge, with addresses of the range.

    The other hosts still know the router that ran here as the owner of these addresses.
    """
    one = WeaveHost(lab.host())
    old, new = one.host.container("old"), one.host.container("new")
    one.host.run("ip", "link", "add", "weave", "type", "bridge")
    cable = f"link add vethwepl4711 type veth peer name ethwe netns {old.name}"
    one.host.run("ip", *cable.split())
    one.host.run("ip", "link", "set", "vethwepl4711", "up", "master", "weave")
    old.run("ip", "address", "add", "10.32.0.1/12", "dev", "ethwe")
    old.run("ip", "link", "set", "ethwe", "up")
    launched = one.tried(f"launch {options}")
    assert "vethwepl4711 (10.32.0.1/12)" in launched.stdout + launched.stderr
    assert one(f"attach {new.reference}") != "10.32.0.1"
    assert new.pings(IPv4Address("10.32.0.1"))
    with followed(Code.WEAVE_LEFTOVERS, lambda: json.loads(one("report")), "vethwepl4711") as advice:
        advice.run(one.host, "ip link delete", PORT="vethwepl4711")
        advice.run(one.host, "tulle container attach", ADDRESS="10.32.0.1/12", CONTAINER=old.reference)
    assert new.pings(IPv4Address("10.32.0.1"))
    one("stop")
    assert "Traceback" not in (one.host.state / "tulle.log").read_text()
