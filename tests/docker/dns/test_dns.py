"""Containers find those of other hosts whatever DNS options they have, from their first query on."""

import json
import socket
from collections.abc import Sequence
from functools import partial
from ipaddress import IPv4Address
from pathlib import Path

import pytest

from lab import Mode, wait_until
from lab.engines import Engine
from tulle.host.dns.container_resolvers import read_servers
from tulle.host.netlink.own_interfaces import DEFAULT_RESOLVER, RESOLVER_6
from tulle.networks.ipv6 import with_prefix

pytestmark = pytest.mark.mode(Mode.ALWAYS_IPV6)

FIRST_QUERY = ("sh", "-c", "ping -c 1 -w 1 far >/tmp/first 2>&1; sleep infinity")


@pytest.fixture(scope="module")
def far(joined: list[Engine]) -> IPv4Address:
    """A container on the other host. This one answers ARP only in its own subnets, as on hardened systems."""
    one, two = joined
    one.host.run("sysctl", "-qw", "net.ipv4.conf.all.arp_ignore=2")
    two.run("far", options=["--network", "tulle"])
    address = IPv4Address(two.inspect("far")["NetworkSettings"]["Networks"]["tulle"]["IPAddress"])
    wait_until(lambda: one.host.knows("far"), what="far is known")
    one.docker("network", "create", "plain")
    one.run("neighbour", options=["--network", "plain"])
    ipam = ("-d", "tulle", "--ipam-driver", "tulle")
    one.docker("network", "create", *ipam, "--subnet", "10.32.0.0/12", "--gateway", "10.47.0.1", "gateway")
    one.docker("network", "create", *ipam, "--subnet", "10.32.0.0/12", "--internal", "internal")
    return address


def finds(engine: Engine, container: str, name: str) -> list[str]:
    """The addresses that a process in the container gets."""
    lines = engine.inside(container, "nslookup", "-type=a", name, check=False).splitlines()
    return [line.split()[-1] for line in lines[2:] if line.startswith("Address")]


@pytest.mark.parametrize(
    "options",
    [
        ("--network", "tulle"),
        ("--network", "tulle", "--dns", "192.0.2.53"),
        ("--network", "tulle", "--dns-search", "corp.example"),
        ("--network", "tulle", "--link-local-ip", "169.254.8.8"),
        ("--network", "gateway"),
        ("--network", "internal"),
    ],
    ids=" ".join,
)
def test_the_first_query_is_answered(joined: list[Engine], far: IPv4Address, options: Sequence[str]) -> None:
    one = joined[0]
    one.run("asks", *FIRST_QUERY, options=options)
    try:
        said = wait_until(lambda: one.inside("asks", "cat", "/tmp/first"), what="an answer")
        assert said.startswith(f"PING far ({far})")
    finally:
        one.docker("rm", "--force", "asks")


def test_the_first_query_follows_a_link(joined: list[Engine], far: IPv4Address) -> None:
    one = joined[0]
    one.run("namesake", options=["--network", "tulle"])
    wait_until(lambda: one.host.knows("namesake"), what="its name")
    linked = "run", "--rm", "--network", "tulle", "--link", "far:namesake", one.image
    assert f"Address: {far}\n" in one.docker(*linked, "nslookup", "-type=a", "namesake.").stdout
    one.docker("rm", "--force", "namesake")


def test_a_container_on_a_bridge_network_finds_its_neighbours_there_as_well(
    joined: list[Engine], far: IPv4Address
) -> None:
    one = joined[0]
    one.run("both", options=["--network", "plain"])
    one.docker("network", "connect", "tulle", "both")
    wait_until(lambda: finds(one, "both", "far") == [str(far)], what="far is found")
    near = one.inspect("neighbour")["NetworkSettings"]["Networks"]["plain"]["IPAddress"]
    wait_until(lambda: finds(one, "both", "neighbour") == [near], what="the neighbour is found")
    one.host.stop()
    wait_until(lambda: finds(one, "both", "neighbour") == [near], 90, "Docker answers after the grace period")
    one.host.launch(joined[1].host)
    wait_until(lambda: finds(one, "both", "far") == [str(far)], what="far is found again")
    one.docker("network", "disconnect", "tulle", "both")
    wait_until(lambda: finds(one, "both", "neighbour") == [near], what="only Docker answers")


@pytest.mark.parametrize(("first", "then"), [("tulle", "shop"), ("shop", "tulle")])
def test_a_container_that_leaves_one_of_its_networks_finds_those_of_the_other(
    joined: list[Engine], far: IPv4Address, first: str, then: str
) -> None:
    one = joined[0]
    one.docker("network", "create", "-d", "tulle", "shop")
    one.run("twice", options=["--network", first])
    one.docker("network", "connect", then, "twice")
    wait_until(lambda: finds(one, "twice", "far") == [str(far)], what="far is found")
    one.docker("network", "disconnect", "shop", "twice")
    wait_until(lambda: finds(one, "twice", "far") == [str(far)], what="far is still found")
    assert all(finds(one, "twice", "far") == [str(far)] for _ in range(10))
    one.docker("rm", "--force", "twice")
    one.docker("network", "rm", "shop")


@pytest.mark.parametrize("server", ["192.0.2.9", "2001:db8::53"])
def test_an_attached_container_with_a_file_of_its_own(
    joined: list[Engine], far: IPv4Address, tmp_path: Path, server: str
) -> None:
    """Docker turns IPv6 off in containers on its default network."""
    one = joined[0]
    file = tmp_path / "resolv.conf"
    file.write_text(f"nameserver {server}\n")
    one.run("own", options=["--volume", f"{file}:/etc/resolv.conf:ro"])
    one.host.tulle("container", "attach", "own")
    try:
        assert finds(one, "own", "far") == [str(far)]
        if ":" not in server:
            file.write_text("nameserver 192.0.2.10\n")
            assert finds(one, "own", "far") == [str(far)]
    finally:
        one.docker("rm", "--force", "own")


def test_the_first_query_of_a_container_that_joins_with_its_own_file(
    joined: list[Engine], far: IPv4Address, tmp_path: Path
) -> None:
    """Like a task of Nomad with ``dns { servers }``."""
    one, file = joined[0], tmp_path / "resolv.conf"
    one.run("pause", options=["--network", "tulle"])
    assert finds(one, "pause", "far") == [str(far)]
    for server in ("192.0.2.9", "192.0.2.10"):
        file.write_text(f"nameserver {server}\n")
        task = "run", "--rm", "--network", "container:pause", "--volume", f"{file}:/etc/resolv.conf:ro"
        assert f"Address: {far}\n" in one.docker(*task, one.image, "nslookup", "-type=a", "far.").stdout
    one.docker("rm", "--force", "pause")


def test_a_vpn_container_resolves_as_on_a_bridge_until_it_follows_the_remedy(
    joined: list[Engine], far: IPv4Address
) -> None:
    one = joined[0]
    one.run("vpn", options=["--network", "tulle"])
    assert finds(one, "vpn", "far") == [str(far)]
    ip = "nsenter", "--target", one.pid("vpn"), "--net", "ip"
    one.host.run(*ip, "link", "add", "tun0", "up", "type", "veth", "peer", "name", "tun1")
    one.host.run(*ip, "route", "add", "default", "dev", "tun0", "table", "52")
    one.host.run(*ip, "rule", "add", "priority", "5270", "lookup", "52")
    wait_until(lambda: "the container vpn cannot reach" in one.host.view("status"), what="the report")
    own = one.inspect("vpn")["NetworkSettings"]["Networks"]["tulle"]["IPAddress"]
    wait_until(lambda: finds(one, "vpn", "vpn") == [own], what="Docker's answer")
    one.host.run(*ip, "route", "add", "throw", DEFAULT_RESOLVER, "table", "52")
    wait_until(lambda: finds(one, "vpn", "far") == [str(far)], what="far is found again")
    assert "cannot reach" not in one.host.view("status")
    # The remedy leaves port 53 closed, and the trace must not advise to open it.
    one.host.run(*ip, "rule", "add", "priority", "1", "to", DEFAULT_RESOLVER, "dport", "53", "prohibit")
    one.host.run(*ip, "route", "add", "throw", str(far), "table", "52")
    assert "finds the name far" in wait_until(lambda: one.host.tulle("trace", "vpn", "far"), what="a trace")
    one.docker("rm", "--force", "vpn")


def test_a_project_resolves_its_own_services_and_each_replica_has_a_name(joined: list[Engine]) -> None:
    """Both projects share a network that is the first by name. The client runs on the second host."""
    one, two = joined
    networks = "common", "store_default"
    for network in networks:
        one.docker("network", "create", "-d", "tulle", network)
        two.wait_network(network)

    def start(engine: Engine, project: str, service: str, network: str, *options: str) -> str:
        labels = [
            f"--label=com.docker.compose.{label}" for label in (f"project={project}", f"service={service}")
        ]
        name = f"{project}-{service}-1"
        engine.run(name, options=["--network", network, "--network-alias", service, *labels, *options])
        return engine.inspect(name)["NetworkSettings"]["Networks"][network]["IPAddress"]

    ready = start(one, "store", "sql", "store_default")
    one.docker("network", "connect", "--alias", "sql", "common", "store-sql-1")
    start(one, "wiki", "sql", "common")
    starting = start(two, "store", "sql", "store_default", "--health-cmd=false")
    start(two, "store", "ui", "common")
    on_common = one.inspect("store-sql-1")["NetworkSettings"]["Networks"]["common"]["IPAddress"]
    wait_until(lambda: len(finds(two, "store-ui-1", "sql.common.")) == 2, what="both projects have the name")
    wait_until(lambda: finds(two, "store-ui-1", "sql.") == [on_common], what="only the project's own")
    mixed = "sql on the network common resolves to containers of the projects store, wiki for a client"
    wait_until(
        lambda: finds(two, "store-ui-1", "sql.common.") and mixed in two.host.view("status"),
        what="the mixed name is reported",
    )
    two.docker("network", "connect", "store_default", "store-ui-1")
    wait_until(lambda: finds(two, "store-ui-1", "sql.") == [ready], what="the project's own service")
    for client, name in (("store-ui-1", "tasks.sql."), ("store-sql-1", "sql.")):
        wait_until(lambda asked=(client, name): set(finds(two, *asked)) == {ready, starting}, what=name)
    short_id = one.inspect("store-sql-1")["Id"][:12]
    wait_until(lambda: finds(two, "store-ui-1", f"{short_id}.") == [ready], what="the replica's own name")
    wait_until(lambda: short_id in two.inside("store-ui-1", "nslookup", ready, check=False), what="its PTR")

    two.docker("rm", "--force", "store-sql-1")
    start(two, "wiki", "sql", "common")  # Docker's resolver knows this one
    one.docker("kill", "store-sql-1")
    wait_until(lambda: not two.host.knows("store-sql-1.common.tulle.internal"), what="it has stopped")
    for name in ("sql.", "tasks.sql."):
        wait_until(
            lambda name=name: (
                "NXDOMAIN" in two.inside("store-ui-1", "nslookup", "-type=a", name, check=False)
            ),
            what=f"{name} stays the project's",
        )
    one.docker("rm", "--force", "store-sql-1")
    wait_until(lambda: len(finds(two, "store-ui-1", "sql.")) == 2, what="the project has given up the name")
    one.docker("rm", "--force", "wiki-sql-1")
    two.docker("rm", "--force", "wiki-sql-1", "store-ui-1")


@pytest.mark.gate
def test_links_and_own_services_on_a_bridge_come_before_other_containers(
    joined: list[Engine], far: IPv4Address
) -> None:
    one, two = joined

    def address(engine: Engine, container: str, network: str) -> list[str]:
        return [engine.inspect(container)["NetworkSettings"]["Networks"][network]["IPAddress"]]

    project = "--label=com.docker.compose.project=notes", "--label=com.docker.compose.service=any"
    two.run("remote", options=["--network", "tulle", "--network-alias", "replaced"])
    links = "--link", "far:replaced", "--link", "remote:other.name"
    one.run("notes-ui", options=["--network", "tulle", *links, *project])
    one.docker("network", "connect", "plain", "notes-ui")
    wait_until(lambda: finds(one, "notes-ui", "other.name") == address(two, "remote", "tulle"), what="a link")
    assert finds(one, "notes-ui", "replaced") == finds(one, "notes-ui", "far") == [str(far)]
    two.host.tulle("network", "create", "unrelated")  # each host computes all its DNS views again
    one.wait_network("unrelated")
    assert finds(one, "notes-ui", "replaced") == [str(far)]

    one.run("notes-far", options=["--network", "plain", "--network-alias", "far", *project])
    own = address(one, "notes-far", "plain")
    wait_until(lambda: finds(one, "notes-ui", "far") == own, what="the project's own service")
    assert not finds(one, "notes-ui", "tasks.far.")
    assert finds(one, "notes-ui", "Nearest.far.") == own
    dig = "nsenter", f"--net=/proc/{one.pid('notes-ui')}/ns/net", "dig", "+tcp", "+short", "@127.0.0.11"
    assert one.host.run(*dig, "nearest.far").stdout.split() == own
    assert finds(one, "notes-ui", "far.tulle.internal") == [str(far)]
    one.docker("rm", "--force", "notes-far")
    wait_until(lambda: finds(one, "notes-ui", "far") == [str(far)], what="the other container")
    one.docker("rm", "--force", "notes-ui")
    two.docker("rm", "--force", "remote")


def test_docker_publishes_port_53_beside_tulle(joined: list[Engine], far: IPv4Address) -> None:
    one, two = joined
    one.run("pihole", "httpd", "-f", "-p", "53", options=["-p", "53:53", "-p", "53:53/udp"])
    one.run("asker", options=["--network", "tulle"])
    try:
        with two.host.socket(kind=socket.SOCK_STREAM) as client:
            wait_until(lambda: client.connect_ex((str(one.host.address), 53)) == 0, what="the port is open")
        assert f"{far}" in one.inside("asker", "nslookup", "-type=a", "far.tulle.internal", "169.254.53.53")
        assert one.host.run("dig", "+short", "@127.0.53.53", "far.tulle.internal").stdout.strip() == str(far)
    finally:
        one.docker("rm", "--force", "pihole", "asker")


def test_a_trace_between_names_of_docker(joined: list[Engine], far: IPv4Address) -> None:
    one, two = joined
    one.run("near", options=["--network", "tulle"])
    one.run("beside", options=["--network", "container:near"])
    one.run("apart")
    for host, start in ((one.host, "beside"), (two.host, one.inspect("near")["Id"][:12])):
        shown = wait_until(
            lambda host=host, start=start: host.tulle("trace", start, "far"), what="far is found"
        )
        assert "finds the name far" in shown
    advice = "docker network connect tulle apart"
    wait_until(lambda: advice in two.host.refuses("trace", "far", "apart").stdout, what=advice)
    one.docker("rm", "--force", "beside", "near", "apart")


@pytest.mark.parametrize(("first", "then"), [("tulle", "front"), ("rear", "tulle")])
def test_a_container_on_two_networks_uses_each_address_on_its_own_interface(
    joined: list[Engine], far: IPv4Address, first: str, then: str
) -> None:
    """Otherwise policy drops its DNS replies, and Traefik on another host gets no response."""
    one, two = joined
    isolated = then if first == "tulle" else first
    one.docker("network", "create", "-d", "tulle", isolated)
    options = "--network", first, "--label", "tulle.allow=outside:80"
    one.run("guarded", "httpd", "-f", "-h", "/", options=options)

    def connects(address: IPv4Address) -> bool:
        with two.host.socket(kind=socket.SOCK_STREAM) as client:
            client.settimeout(1)
            return client.connect_ex((str(address), 80)) == 0

    def inside(*command: object) -> str:
        """Run a command of the host in the network namespace of the container."""
        return one.host.run("nsenter", "-t", one.pid("guarded"), "-n", *command).stdout.strip()

    def finds_far() -> bool:
        return inside("dig", "+short", "+tries=1", "@127.0.0.11", "far") == str(far)

    def replies_leave_on_own_interface(address: IPv4Address) -> bool:
        ends = (DEFAULT_RESOLVER, address), (RESOLVER_6, with_prefix(address))
        routes = [inside("ip", "-json", "route", "get", host, "from", source) for host, source in ends]
        devices = {json.loads(route)[0]["dev"] for route in routes}
        return all(f"inet {address}/" in inside("ip", "address", "show", device) for device in devices)

    try:
        for change in (("network", "connect", then), ("restart",)):
            one.docker(*change, "guarded")
            places = one.inspect("guarded")["NetworkSettings"]["Networks"]
            addresses = {name: IPv4Address(place["IPAddress"]) for name, place in places.items()}
            for address in addresses.values():
                wait_until(partial(replies_leave_on_own_interface, address), what=f"the routes of {address}")
            wait_until(partial(connects, addresses["tulle"]), what="the other host reaches it")
            wait_until(lambda: inside("sysctl", "-n", "net.ipv4.conf.all.arp_ignore") == "1")
            wait_until(finds_far, what="far is found")
    finally:
        one.docker("rm", "--force", "guarded")
    one.docker("network", "rm", isolated)


def test_other_hosts_reach_a_container_with_a_link_local_address(joined: list[Engine]) -> None:
    """Their connections come from link-local addresses too."""
    one, two = joined
    server = "nc", "-ll", "-p", "80", "-e", "/bin/echo", "reached"
    one.run("local", *server, options=["--network", "tulle", "--link-local-ip", "169.254.8.8"])
    (address,) = wait_until(lambda: two.host.knows("local"), what="its name")
    two.host.ip(f"route add default via {one.host.address}")  # without one, the source is the gateway address
    try:
        client = "sh", "-c", f"sleep 0.3 | busybox nc -w 2 {address} 80"
        wait_until(lambda: two.host.run(*client).stdout == "reached\n", what="a response")
    finally:
        two.host.ip("route delete default")
        one.docker("rm", "--force", "local")


def test_a_container_on_two_networks_that_flushes_its_firewall(
    joined: list[Engine], far: IPv4Address
) -> None:
    one = joined[0]
    one.docker("network", "create", "-d", "tulle", "second")
    one.run("flusher", options=["--network", "tulle"])
    one.docker("network", "connect", "second", "flusher")
    wait_until(lambda: finds(one, "flusher", "flusher.second"), what="its name on the second network")
    one.host.run("nsenter", "-t", one.pid("flusher"), "-n", "nft", "flush", "ruleset")
    wait_until(lambda: finds(one, "flusher", "far") == [str(far)], what="the rules are back")
    assert "may not resolve names" not in one.host.log.read_text()
    one.docker("rm", "--force", "flusher")


@pytest.mark.parametrize("create", ["ln -s ../other.conf", "ln -s resolv.conf", "mkdir"])
def test_a_resolv_conf_that_is_a_link_or_unreadable(
    joined: list[Engine], far: IPv4Address, create: str
) -> None:
    """The daemon follows no link, which may point to a file of the host. So any server may be a resolver."""
    one, _ = joined
    replace = "echo nameserver 192.0.2.9 >/other.conf; umount /etc/resolv.conf; rm /etc/resolv.conf"
    one.run("linked", options=["--cap-add", "SYS_ADMIN", "--security-opt", "apparmor=unconfined"])
    try:
        one.inside("linked", "sh", "-ec", f"{replace}; {create} /etc/resolv.conf")
        one.host.tulle("container", "attach", "linked")
        assert read_servers([f"pid:{one.pid('linked')}"]) == {}
        # The host's dig: with an unreadable file, the container's libc sends no query.
        dig = "nsenter", f"--net=/proc/{one.pid('linked')}/ns/net", "dig", "+short", "@192.0.2.9"
        assert one.host.run(*dig, "far").stdout.split() == [str(far)]
    finally:
        one.docker("rm", "--force", "linked")
