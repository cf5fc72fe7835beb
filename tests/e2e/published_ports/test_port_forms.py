"""Published ports with ranges, affinity and addresses."""

import re
import socket
from collections.abc import Iterator
from contextlib import ExitStack, closing
from typing import NamedTuple

import pytest

from e2e.port_backends import Answering, ask
from e2e.port_clients import CLIENT, backend, outside_client
from lab import Container, Host, Lab, Mode, wait_until
from lab.reach import RESET, Echo, attempt, is_allowed
from testlib.advice import followed
from testlib.problem_codes import provoked
from tulle.problems import Code

SECOND = "10.99.0.77"
"""Another address of the first host, which is not among its ``--published-addresses``."""


class Site(NamedTuple):
    host: Host
    other: Host
    replicas: list[Container]
    client: Container


@pytest.fixture(scope="module")
def site() -> Iterator[Site]:
    with Lab(mode=Mode.BARE) as lab:
        host, other = lab.make_hosts(2)
        host.launch("--published-addresses", f"{host.address},fd99::/64")
        other.launch("--published-addresses", "", host)
        lab.wait_connected([host, other])
        host.ip(f"address add {SECOND}/32 dev eth0", "address add fd99::1/64 dev eth0 nodad")
        yield Site(
            host, other, [backend(host, "web", f"web{number}") for number in range(2)], outside_client(lab)
        )


def serving(site: Site, *ports: int) -> ExitStack:
    servers = ExitStack()
    for number, replica in enumerate(site.replicas):
        for port in ports:
            servers.enter_context(closing(Answering(replica, f"{number}:{port}", port)))
    return servers


def test_a_range_with_affinity_sends_a_client_to_one_backend(site: Site) -> None:
    host, _, _, client = site
    assert (
        host.json("port", "add", "10000-10100/udp", "web", "--affinity")["port"] == "10000-10100/udp/affinity"
    )
    host.tulle("port", "add", "5060/tcp/affinity", "web")
    with serving(site, 10000, 10100, 5060):
        chosen = wait_until(lambda: ask(client, host.address, 5060)).partition(":")[0]
        for port, udp in [(10000, True), (10100, True), (5060, False)] * 5:
            assert ask(client, host.address, port, udp) == f"{chosen}:{port} {CLIENT}"
        assert attempt(client, host.address, 10101, udp=True, wait=20) == RESET
    assert "belongs to web" in host.refuses("port", "add", "10050/udp", "other").stderr
    assert host.json("port", "rm", "10000-10100/udp") == {
        "removed": "10000-10100/udp",
        "modified": True,
    }


def test_a_range_with_other_ports_inside_spares_a_local_process(site: Site) -> None:
    host, _, _, client = site
    with serving(site, 9000, 9009), closing(Answering(host, "program", 8005)):
        host.tulle("port", "add", "8000-8009:9000-9009", "web")
        wait_until(
            lambda: (
                "range 8000-8009/tcp is not open here: port 8005/tcp"
                in provoked(Code.PORT_UNAVAILABLE, host.report())
            )
        )
        for address in (host.address, "fd99::1"):
            wait_until(lambda address=address: ":9009 " in ask(client, address, 8009))
            assert ":9000 " in ask(client, address, 8000)
        assert ask(host, "127.0.0.1", 8005).startswith("program")


def test_ports_open_only_on_the_chosen_addresses(site: Site) -> None:
    host, other, _, client = site
    host.tulle("port", "add", "127.0.0.1:8080:80", "web")
    host.tulle("port", "add", "8081:80", "web")
    with serving(site, 80):
        assert is_allowed(client, host.address, 8081)
        assert is_allowed(client, other.address, 8081)
        assert is_allowed(host, "127.0.0.1", 8080)
        for address, port in ((host.address, 8080), (other.address, 8080), (SECOND, 8081)):
            assert attempt(client, address, port, wait=20) == RESET
    assert "--published-addresses" in host.json("port", "add", f"{SECOND}:8082:80", "web")["problem"]
    host.tulle("port", "rm", "127.0.0.1:8080")


def test_many_ports_of_one_name_keep_their_own_ports_inside(site: Site) -> None:
    host, _, _, client = site
    for number in range(16):
        host.http("POST", "/published-ports", {"port": 7000 + number, "name": "web", "target": 7100 + number})
    with serving(site, 7100, 7115):
        wait_until(lambda: ":7115 " in ask(client, host.address, 7015))
        assert "ports from" in host.run("nft", "list", "ruleset").stdout
        assert ":7100 " in ask(client, "fd99::1", 7000)


def test_a_client_that_a_stopping_backend_refuses_reaches_another(site: Site) -> None:
    host, _, replicas, client = site
    host.tulle("port", "add", "8090", "web")
    assert re.search(r"\b8090\b", host.run("nft", "list", "ruleset").stdout), "open when the command returns"
    with Echo(replicas[0], 8090), ExitStack() as stack:
        wait_until(
            lambda: attempt(client, host.address, 8090, wait=20) == RESET, what="a closed port is refused"
        )
        # Instead of a race with the client's timer: the backend is gone before it can refuse a second time.
        replicas[1].nft(
            "table inet once { set seen { type inet_service; flags dynamic; }; chain input {"
            " type filter hook input priority 0; tcp sport @seen drop;"
            " tcp dport 8090 add @seen { tcp sport }; }; }"
        )
        ends = []
        for number, (place, address) in enumerate([(client, str(host.address)), (host, "127.0.0.1")] * 20):
            ends.append(end := stack.enter_context(place.socket(kind=socket.SOCK_STREAM)))
            end.bind(("", 20000 + number))  # not the port that was refused above
            end.setblocking(False)
            end.connect_ex((address, 8090))
        host.tulle("container", "detach", replicas[1].reference)
        for end in ends:
            end.settimeout(70)
            end.sendall(b"?")
            assert end.recv(1) == b"?"


def test_a_host_notes_that_it_lacks_the_published_addresses_of_another(lab: Lab) -> None:
    first, new = lab.host(), lab.host()
    lab.form_cluster([first, new])
    first.stop()
    first.launch("--published-addresses", "10.99.0.0/16,192.0.2.7")

    def restart_with_option(command: str) -> None:
        new.stop()
        new.launch(first, *command.split()[2:])

    with followed(Code.PORTS_UNRESTRICTED, new.report, first.short) as advice:
        assert "`tulle set --published-addresses 10.99.0.0/16`" in new.tulle("status")
        assert "--published-addresses" not in first.view("status")
        advice.run(restart_with_option, "tulle set")


def test_the_value_for_all_addresses_opens_them(lab: Lab) -> None:
    host = lab.host()
    host.launch("--published-addresses", "0.0.0.0/0,::/0")
    host.tulle("port", "add", "8081:80", "web")
    with Echo(backend(host, "web", "web0"), 80):
        assert is_allowed(outside_client(lab), host.address, 8081)
