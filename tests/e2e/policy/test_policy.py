"""Each container has its own allow rules, which its host enforces."""

import ctypes
import errno
import json
import os
import re
import socket
import struct
from collections.abc import Generator
from contextlib import ExitStack, suppress

import pytest

from e2e.policy_lab import Place, notes, port_of
from e2e.user_space_hosts import WITHOUT_BPF
from lab import Container, Host, Lab, Mode, receive_all, wait_until
from lab.echo import serve
from lab.reach import ANSWERED, RESET, SILENT, Echo, attempt, is_allowed
from tulle.host.bpf import hook_order
from tulle.host.bpf.filters import Direction
from tulle.host.bpf.libbpf import libbpf
from tulle.host.vxlan.device import EARLY_CHECKS
from tulle.networks.ipv6 import with_prefix

SCHED_CLS = 3


@pytest.fixture(scope="module")
def hosts() -> Generator[list[Host]]:
    with Lab(mode=Mode.KERNEL_PATH | Mode.ALWAYS_IPV6) as made:
        yield made.cluster(2)


def is_reset(client: Container | Host, address: object, port: int) -> bool:
    return wait_until(lambda: attempt(client, address, port) == RESET, what=f"a reset for {client}")


@pytest.mark.smoke("policy")
def test_only_allowed_senders_can_connect(hosts: list[Host]) -> None:
    one, two = hosts
    place = Place(hosts)
    db, address = place.start(one, "db", "--allow", "web:5432", "--allow", "backup")
    with Echo(db, 5432, 22):
        for host in hosts:
            (web, _), (backup, _), (other, other_address) = (
                place.start(host, name) for name in ("web", "backup", "other")
            )
            for to in (address, with_prefix(address)):
                assert all(
                    is_allowed(web, to, 5432, udp) and is_allowed(backup, to, 22, udp)
                    for udp in (False, True)
                )
                assert is_allowed(web, to, 5432, udp=True, size=5000), "in fragments"
                assert web.pings(to)
                assert is_reset(web, to, 22)
                assert is_reset(other, to, 5432)
                assert attempt(other, to, 5432, udp=True) == SILENT
            assert not other.pings(address, wait=1)
            with Echo(other, 80):
                for to in (other_address, with_prefix(other_address)):
                    assert is_allowed(db, to, 80), "answers pass"
                    assert is_allowed(db, to, 80, udp=True, size=5000)
                    assert db.pings(to)
    assert address in wait_until(lambda: db.resolve("db")), "so do those of DNS"

    shown = two.tulle("policy", "ls", f"db.{place.network}").splitlines()
    assert shown[1].split() == ["db", one.short, place.network, "web:5432,", "backup", "command"]
    refused = {(line.split()[2], line.split()[4]) for line in shown[4:]}
    assert {("other", "5432/tcp"), ("other", "5432/udp"), ("other", "ping"), ("web", "22/tcp")} == refused
    metric = f'tulle_container_refused_packets_total{{container="{db.reference}",name="db.{place.network}"}} '
    assert float(one.http("GET", "/metrics")[1].partition(metric)[2].split()[0]) >= 10
    wait_until(lambda: "no problems" in one.view("status"), 60)  # an overload is reported for a minute


def test_a_default_deny_network_is_opened_step_by_step(hosts: list[Host]) -> None:
    one, two = hosts
    place = Place(hosts, "--default-deny")
    (db, address), (web, _) = place.start(one, "store"), place.start(two, "web")
    place.start(two, "store")
    with Echo(db, 5432, 5433):
        assert is_reset(web, address, 5432)
        assert "nobody" in one.tulle("policy", "ls", "store")
        for options, rule in (
            ((), "web"),
            (("--port", 5432), "web:5432"),
            (("--port", 5432, "--udp"), "web:5432/udp"),
        ):
            steps = json.loads(two.refuses("trace", web.reference, address, *options, "--json").stdout)[
                "steps"
            ]
            (problem,) = (step for step in steps if step["status"] == "problem")
            assert problem["text"] == "accepts nobody"
            assert f"`tulle policy add store.{place.network} {rule}` on {one.short}" in problem["advice"]
        said = notes(one, "policy", "add", "store", "web:5432/tcp")
        assert f"store also runs on {two.short}, where nothing was changed" in said
        assert attempt(web, address, 5432, wait=20) == ANSWERED
        assert "accepts web:5432/tcp" in two.tulle("trace", web.reference, f"{address}:5432")
        assert attempt(web, address, 5432, udp=True) == SILENT
        assert "5432/tcp " not in one.tulle("policy", "ls", "store").partition("REFUSED")[2], (
            "it is allowed by now"
        )
        assert "web:5432/tcp, web:5433" in one.tulle("policy", "add", "store", "web:5433")
        assert "has no rule web:1; it accepts web:5432/tcp" in str(
            one.refuses("policy", "rm", "store", "web:1")
        )
        assert is_allowed(web, address, 5433, udp=True)
        one.tulle("policy", "rm", "store", "web")
        assert is_reset(web, address, 5432)
        one.tulle("policy", "add", "store", "web")
        assert is_allowed(web, address, 5432)
        assert "policy reset" in str(one.refuses("policy", "rm", "store", "nobody"))
        assert "no running container on its network is called wbe" in notes(
            one, "policy", "add", "store", "wbe"
        )
        assert "web" not in one.tulle("policy", "add", "store", "nobody").partition("REFUSED")[0]
        one.tulle("policy", "add", "store", "web")
        one.tulle("policy", "reset", "store")
        assert is_reset(web, address, 5432)
    assert f"runs on {two.short}; change its rules there" in str(
        one.refuses("policy", "add", web.reference, "store")
    )
    assert "no running container is called 'nothing'" in str(one.refuses("policy", "ls", "nothing"))
    assert "names no port from 1 to 65535" in str(one.refuses("policy", "add", "store", "web:http"))


@pytest.mark.gate
def test_a_name_on_two_networks_changes_no_policy(hosts: list[Host]) -> None:
    """Such as `db` in two Compose projects."""
    host, shop, blog = hosts[0], Place(hosts), Place(hosts)
    for place in (shop, shop, blog):
        place.start(host, "cache")
    _, shared_address = Place(hosts, shared=True).start(host, "cache")

    def networks_with_rules() -> list[str]:
        listed = json.loads(host.tulle("policy", "ls", "cache", "--json"))["containers"]
        return [container["network"] for container in listed if container["allow"] is not None]

    refusal = host.refuses("policy", "add", "cache", "web").stderr
    for choice in (f"cache.{shop.network}", f"cache.{blog.network}", str(shared_address)):
        assert refusal.count(choice) == 1
    assert networks_with_rules() == []
    host.tulle("policy", "add", f"cache.{shop.network}", "web")
    host.refuses("policy", "reset", "cache")
    assert networks_with_rules() == [shop.network, shop.network]

    shop.start(host, "mail")
    blog.start(hosts[1], "mail")
    assert "also runs" not in notes(host, "policy", "add", "mail", "cache")


@pytest.mark.parametrize("shared", [False, True], ids=["isolated", "shared"])
def test_rules_come_and_go_while_packets_flow(hosts: list[Host], shared: bool) -> None:
    one, two = hosts
    place = Place(hosts, shared=shared)
    (server, address), (client, client_address) = place.start(one, "server"), place.start(two, "client")
    with (
        Echo(server, 7),
        Echo(client, 7),
        client.socket() as flow,
        client.socket(kind=socket.SOCK_STREAM) as held,
    ):

        def is_answered(wait: float) -> bool:
            receive_all([flow], 0.01)
            flow.send(b"?")
            return bool(receive_all([flow], wait)[0])

        assert is_allowed(client, address, 7)
        held.connect((str(address), 7))
        flow.connect((str(address), 7))
        wait_until(lambda: is_answered(0.2))
        one.tulle("policy", "add", server.reference, "nobody")
        assert not is_answered(0.5)
        assert is_allowed(server, client_address, 7, udp=True)
        held.send(b"still")
        assert held.recv(5) == b"still", "connections of TCP continue"
        one.tulle("policy", "add", server.reference, f"{client_address}/31:7")
        wait_until(lambda: is_answered(0.2))
        one.tulle("policy", "rm", server.reference, f"{client_address}/31")
        assert not is_answered(0.5), "its own answers have not opened it"
        assert "everybody" in one.tulle("policy", "reset", server.reference)
        wait_until(lambda: is_answered(0.2))


def test_traffic_from_hosts_is_external(hosts: list[Host]) -> None:
    one, two = hosts
    place, client = Place(hosts, shared=True), one.lab.host()
    (site, address), (neighbour, _) = (
        place.start(one, "site", "--allow", "outside:80"),
        place.start(two, "next"),
    )
    site.ip("route add default via 169.254.53.53")
    with Echo(site, 80, 81):
        assert not notes(two, "port", "add", 8080, "site:80")
        assert f"site on {one.short} refuses its clients" in notes(two, "port", "add", 8081, "site:81")
        two.tulle("port", "add", "--udp", 8080, "site:80")
        for host in hosts:
            assert is_allowed(client, host.address, 8080)
            assert is_allowed(client, host.address, 8080, udp=True)
            assert is_reset(client, host.address, 8081)
            wait_until(lambda: "outside (" in one.tulle("policy", "ls", "site"))
            traced = str(two.refuses("trace", client.address, "site:8081"))
            assert "accepts only outside:80" in traced
            assert is_allowed(host, address, 80), "its programs, without an address on the network"
            assert is_reset(host, address, 81)
            assert "`tulle policy add site outside:81`" in str(two.refuses("trace", host.short, "site:81"))
            host.tulle("daemon", "expose")
            assert is_allowed(host, address, 80)
            assert is_reset(host, address, 81)
        assert is_reset(neighbour, address, 80)
        one.tulle("policy", "add", "site", f"{client.address}:81")
        assert is_allowed(client, two.address, 8081)
        assert is_reset(two, address, 81)
    for host in hosts:
        host.tulle("daemon", "hide")


def test_groups_follow_the_same_rules(hosts: list[Host]) -> None:
    one, two = hosts
    place, group = Place(hosts), ("239.1.2.3", 5353)
    listener, _ = place.start(one, "listener", "--allow", "speaker:5353")
    (speaker, _), (other, _) = place.start(two, "speaker"), place.start(two, "other")
    with (
        listener.join(*group) as hearing,
        speaker.join(*group) as witness,
        other.multicast_sender() as sender,
    ):
        wait_until(lambda: speaker.reaches(group, hearing))
        wait_until(lambda: other.reaches(group, witness))
        sender.sendto(b"unwanted", group)
        assert receive_all([witness], enough=lambda heard: b"unwanted" in heard) == [[b"unwanted"]]
        assert receive_all([hearing]) == [[]]
    assert "REFUSED" not in one.tulle("policy", "ls", listener.reference)


def test_status_reports_an_interface_that_bypasses_the_policy(hosts: list[Host]) -> None:
    one, _ = hosts
    place = Place(hosts)
    box, _ = place.start(one, "leaky", "--allow", "nobody")
    assert "bypasses the policy" not in one.view("status")
    box.ip("link add side type veth peer name beside", "address add 192.0.2.1/24 dev side")
    wait_until(lambda: "another network bypasses the policy of leaky (side)" in one.view("status"))
    one.tulle("container", "detach", "--network", place.network, box.reference)


@pytest.mark.mode(Mode.KERNEL_PATH)
def test_rules_outlast_the_daemon_its_devices_and_its_state(lab: Lab) -> None:
    hosts = one, two = lab.cluster(2)
    place = Place(hosts, shared=True)
    db, address = place.start(one, "db", "--allow", "web")
    (web, _), (other, _) = place.start(two, "web"), place.start(two, "other")

    def check() -> None:
        assert is_allowed(web, address, 5432)
        assert attempt(other, address, 5432) != ANSWERED

    with Echo(db, 5432):
        check()
        one.kill()
        check()
        two.freeze()  # so that its names are not known at first
        one.relaunch()
        assert attempt(web, address, 5432, wait=20) == ANSWERED
        two.thaw()
        assert is_allowed(place.start(two, "web")[0], address, 5432), "a new replica"

        one.ip("link delete tulle-vx", "link delete " + port_of(one, db))
        wait_until(lambda: db.addresses(), what="the interface is back")
        check()
        assert is_reset(other, address, 5432)

        one.kill()
        one.forget_state()
        one.relaunch()
        wait_until(lambda: "were lost with the state of this host" in one.view("status"))
        check()
        assert "unknown" in one.tulle("policy", "ls", db.reference)
        one.tulle("policy", "add", db.reference, "other")
        assert is_allowed(other, address, 5432)
        assert "were lost" not in one.view("status")

        one.tulle("container", "detach", db.reference)
        again = one.attach(db).ip
        assert is_allowed(web, again, 5432), "its rules have ended with it"


def attach_passing_program(host: Host, veth: str, direction: Direction) -> None:
    """As a monitoring tool could: a TCX program in front of all others that accepts every packet."""
    code = ctypes.create_string_buffer(struct.pack("=B7xB7x", 0xB7, 0x95))  # r0 = 0; exit
    program = libbpf().call("bpf_prog_load", SCHED_CLS, b"other_tool", b"Apache-2.0", code, 2, None)
    try:
        host.inside(lambda: hook_order.attach_first(socket.if_nametoindex(veth), direction, program))
    except OSError as error:
        if error.errno == errno.EINVAL:
            pytest.skip("this kernel has no TCX")
        raise
    finally:
        os.close(program)


@pytest.mark.gate
def test_programs_of_other_tools_do_not_skip_the_policy(hosts: list[Host]) -> None:
    one, _ = hosts
    place = Place(hosts)
    db, address = place.start(one, "db", "--allow", "web")
    (web, web_address), (other, _) = place.start(one, "web"), place.start(one, "other")
    veth = port_of(one, db)

    def first_program(direction: Direction) -> str:
        programs = one.inside(lambda: hook_order.tcx_programs(socket.if_nametoindex(veth), direction))
        return hook_order.name_of(programs[0]) if programs else ""

    def check(*directions: Direction) -> None:
        for direction in directions:
            wait_until(lambda direction=direction: first_program(direction) == EARLY_CHECKS[direction])
        assert is_reset(other, address, 5432)
        assert is_allowed(web, address, 5432)
        assert is_allowed(db, web_address, 53, udp=True)

    with Echo(db, 5432), Echo(web, 53):
        accept_all = ("egress", "prio", "1", "bpf", "bytecode", "1,6 0 0 4294967295")
        one.run("tc", "filter", "add", "dev", veth, *accept_all)
        check(Direction.EGRESS)
        for direction in Direction:
            attach_passing_program(one, veth, direction)
        check(*Direction)
    wait_until(lambda: "no problems" in one.view("status"), 60)  # an overload is reported for a minute


def test_a_host_that_enforces_no_rules_is_reported(lab: Lab) -> None:
    one, limited = lab.make_hosts(2)
    limited.daemon_wrapper = WITHOUT_BPF
    one.launch()
    limited.launch(one)
    lab.wait_connected([one, limited])
    db, guest = one.container("db"), limited.container("guest")
    address, guest_address = one.attach(db, "--allow", "nobody").ip, limited.attach(guest).ip
    with Echo(db, 80):
        assert db.pings(guest_address)
        assert attempt(guest, address, 80) != ANSWERED
    assert re.search(f"Rules: not enforced on .*{limited.short}", one.view("status"))


def test_a_container_does_not_inherit_allowed_flows_with_its_address(lab: Lab) -> None:
    (host,) = hosts = lab.cluster(1)
    place = Place(hosts, shared=True)
    (server, address), (friend, former) = (
        place.start(host, "db", "--allow", "friend"),
        place.start(host, "friend"),
    )

    def is_answered(box: Container) -> bool:
        with box.socket() as client, suppress(TimeoutError):
            client.settimeout(1)
            client.bind(("", 5060))
            client.sendto(b"x", (str(address), 5060))
            return bool(client.recv(100))
        return False

    with ExitStack() as cleanup:
        serve(cleanup, server, 5060)
        wait_until(lambda: is_answered(friend))
        host.tulle("container", "detach", f"netns:{friend.name}")
        successor, reused = place.start(host, "successor", f"{former}/12")
        assert reused == former
        wait_until(lambda: not is_answered(successor))
