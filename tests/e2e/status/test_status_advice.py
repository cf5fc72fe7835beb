"""The commands that `tulle status` prints end the problem, and traffic flows afterwards."""

import subprocess
import sys
from base64 import b64encode
from pathlib import Path
from typing import Any

import pytest

from lab import Container, Host, Lab, wait_until
from lab.address_space import wait_for_address_space
from lab.host import tulle_program
from lab.reach import ANSWERED, Echo, attempt
from lab.small_api_server import ApiServer, SmallNode, start_nodes
from lab.vpn_client import GatewayHost, VpnClient
from testlib.advice import enter, followed
from tulle.problems import Code

OFFICE, PRINTER = "192.168.8.0/24", "192.168.8.7"


def attached(host: Host, name: str, *options: str) -> Container:
    container = host.container(name)
    host.attach(container, *options)
    return container


def assert_traffic_flows(one: Host, two: Host, name: str = "new") -> None:
    assert attached(one, name).pings(two.attach(two.container(name)).ip)


def test_joining_drains_gateways_and_a_lost_host(lab: Lab) -> None:
    one, two, printer = lab.make_hosts(3)
    one.launch("--password", "# the password of our cluster")
    two.launch("--invitation", one.invite())
    with followed(Code.NOT_JOINED, two.report) as advice:
        advice.run(two, "tulle host connect", ADDRESS=one.address)
    wait_for_address_space([one, two])
    with followed(Code.PASSWORD_IS_COMMENT, two.report) as advice:
        advice.run(two, "tulle cluster rotate")
    one.try_tulle("host", "connect", printer.address)
    with followed(Code.CONNECTION_DOWN, one.report, f"forget {printer.address}") as advice:
        advice.run(one, "tulle host forget")
    one.tulle("port", "add", "8080", "nothing")
    with followed(Code.SETTING_UNAPPLIED, one.report, "has no backend") as advice:
        advice.run(one, "tulle port rm")
    one.tulle("network", "create", "old")
    one.tulle("gateway", "add", OFFICE, "h1", "--network", "old")
    wait_until(lambda: one.try_tulle("network", "rm", "old").returncode == 0)
    with followed(Code.GATEWAY_UNAPPLIED, one.report) as advice:
        advice.run(one, "tulle gateway rm")
    assert_traffic_flows(one, two)

    printer.ip(f"address add {PRINTER}/32 dev lo")
    for host in (one, two):
        host.ip(f"route add {OFFICE} via {printer.address}")
    one.tulle("network", "create", "shop")
    client = attached(one, "client", "--network", "shop")
    client.ip("route replace default via 169.254.53.53")
    one.tulle("gateway", "add", OFFICE, "h2", "h1", "--network", "shop")
    one.tulle("drain", "h2")
    with followed(Code.HOST_DRAINED, one.report) as advice:
        advice.run(one, "tulle drain --undo")
    one.tulle("drain", "h2")
    with followed(Code.GATEWAY_DRAINED, one.report) as advice:
        advice.run(one, "tulle drain --undo", HOST="h2")
    assert client.pings(PRINTER)

    one.tulle("gateway", "add", OFFICE, "h2", "--network", "shop", "--check", PRINTER)
    one.tulle("host", "revoke", "h2")
    with followed(Code.GATEWAY_DOWN, one.report) as advice:
        advice.run(one, "tulle gateway add", HOST="h1")
    assert client.pings(PRINTER)
    assert PRINTER in str(one.json("gateway", "ls")), "the health check stays"
    with followed(Code.ADDRESSES_STRANDED, one.report) as advice:
        advice.run(one, "tulle host rm")
    with followed(Code.NOT_A_MEMBER, two.report, "cluster leave") as advice:
        advice.run(two, "tulle cluster leave")
        enter(two, one.tulle("host", "invite"))
    assert_traffic_flows(one, two, "returned")


@pytest.mark.long
def test_bootstrap_lost_state_and_leaving(lab: Lab) -> None:
    one, two = hosts = lab.make_hosts(2)
    for host in hosts:
        host.launch("--ipalloc-init", "consensus=2")
    web = one.container("web")
    waiting = one.start_tulle("container", "attach", web.reference)
    with followed(Code.IPAM_BOOTSTRAP_PENDING, one.report) as advice:
        advice.run(one, "tulle host connect", ADDRESS=two.address)
    assert waiting.wait(180) == 0
    address = two.attach(two.container("db")).ip
    assert web.pings(address)

    wait_until(lambda: "shares" in one.run("ip", "link", "show", "tulle").stdout, what="the bridge is marked")
    lab.cut(one, two)
    one.kill()
    one.forget_state()
    one.launch()
    with followed(Code.IPAM_STATE_LOST, one.report) as advice:
        lab.switch.rules(f"ip daddr {one.address} tcp dport 6783 drop")  # or the other host would reconnect
        lab.heal()
        advice.run(one, "tulle host connect", ADDRESS=two.address)
    lab.switch.rules()
    assert web.pings(address)
    assert_traffic_flows(one, two)

    two.ip(f"route add {OFFICE} dev eth0")
    two.tulle("gateway", "add", OFFICE, one.report()["Router"]["Name"], "h2")
    assert one.http("DELETE", "/peer")[0] < 300
    with followed(Code.HOST_LEAVING, one.report) as advice:
        advice.run(one, "tulle cluster leave")
        enter(one, two.tulle("host", "invite"))
    with followed(Code.GATEWAY_DEGRADED, two.report, "it has left the cluster") as advice:
        advice.run(two, "tulle gateway add", HOST="h2")
    assert_traffic_flows(one, two, "returned")


@pytest.mark.long
def test_hosts_that_are_gone(lab: Lab) -> None:
    one, *others = lab.cluster(4, "--ipalloc-range", "10.50.0.0/28")
    for host in (one, *others):
        attached(host, "first")

    def switch_off(host: Host) -> None:
        host.kill()
        lab.switch.unplug(host.switch_port)
        wait_until(lambda: host.short not in {peer["NickName"] for peer in one.report()["Router"]["Peers"]})

    switch_off(others[0])
    with followed(Code.HOST_UNREACHABLE, one.report) as advice:
        advice.run(one, "tulle host rm", HOST="h2")
    switch_off(others[1])
    one.tulle("cluster", "rotate")
    with followed(Code.MEMBER_OUTDATED, one.report, from_manual=True) as advice:
        advice.run(one, "tulle host rm", HOST="h3")
    assert_traffic_flows(one, others[2])


@pytest.mark.long
def test_separate_clusters(lab: Lab) -> None:
    one, two = hosts = lab.make_hosts(2)
    for host in hosts:
        host.launch()
    web, db = attached(one, "web"), attached(two, "db")
    two.try_tulle("host", "connect", one.address)
    with followed(Code.HOST_INCOMPATIBLE, one.report) as advice:
        advice.run(two, "tulle join", ADDRESS=one.address)
    assert db.pings(web.addresses()[0].ip)


@pytest.mark.long
def test_a_shadowed_machine(lab: Lab) -> None:
    host, machine = lab.make_hosts(2)
    machine.ip("address add 10.32.0.7/32 dev lo")
    host.ip(f"route add default via {machine.address}")
    host.launch()
    with Echo(machine, 80):
        wait_until(lambda: attempt(host, "10.32.0.7", 80) == ANSWERED)
        attached(host, "twin", "10.32.0.7/12")
        with followed(Code.MACHINE_SHADOWED, host.report) as advice:
            advice.run(host, "ip route add", ROUTER=machine.address)
        wait_until(lambda: attempt(host, "10.32.0.7", 80) == ANSWERED)


@pytest.mark.long
def test_a_vpn_client_without_its_endpoint(lab: Lab) -> None:
    one, two = hosts = [lab.host(kind=GatewayHost) for _ in range(2)]
    one.launch()
    two.launch(one)
    lab.wait_connected(hosts)
    address = one.attach(one.container("web")).ip
    wait_until(lambda: one.tulle("client", "add", "anna", "--through", "h2"))
    two.reboot()
    client = VpnClient(lab)
    with followed(Code.VPN_CLIENT_UNAVAILABLE, one.report) as advice:
        advice.run(one, "tulle client rm")
        client.turn_on(one.tulle("client", "add", "anna", "--through", "h1"))
    assert client.pings(address)


class PatchedHost(Host):
    patch = ""
    """Python code that runs in the daemon before it starts."""

    def start(self, *argv: str | Path, **options: Any) -> subprocess.Popen[str]:
        daemon = f"{self.patch}\nfrom tulle.daemon.main import main; main()"
        script = (  # `launch` replaces its process by the daemon
            "import sys; from tulle.cli import daemon_process, main;"
            f"daemon_process.arguments = lambda socket: [sys.executable, '-c', {daemon!r}, socket];"
            "main.main()"
        )
        return super().start(sys.executable, "-c", script, *argv[len(tulle_program()) :], **options)

    def _fork_for_daemon(self) -> None:
        return None


@pytest.mark.long
def test_an_expiring_token(lab: Lab) -> None:
    """The host warns of a two-hour join token after a second, instead of a week before its end."""
    one = lab.host(kind=PatchedHost)
    one.patch = "from tulle.features.membership import invitations; invitations.EXPIRY_WARNING = 7199"
    one.launch()
    enter(lab.host(), one.tulle("host", "invite", "--reusable", "--hours", "2"))
    with followed(Code.TOKEN_EXPIRING, one.report) as advice:
        join = advice.run(one, "tulle host invite")
        advice.run(one, "tulle token rm")
    new = lab.make_hosts(2)
    for host in new:
        enter(host, join)
    assert_traffic_flows(*new)


EXPOSE_AND_ITS_ROLLBACK_FAIL = """
from tulle.errors import UserError
from tulle.host.containers import expose
add, remove = expose._add, expose._remove

def fail_after_adding(*arguments):
    add(*arguments)
    expose._add, expose._remove = add, fail_to_remove
    raise UserError("out of memory")

def fail_to_remove(*arguments):
    expose._remove = remove
    raise UserError("out of memory")

expose._add = fail_after_adding
"""


@pytest.mark.long
def test_an_address_that_a_failed_expose_has_left(lab: Lab) -> None:
    host = lab.host(kind=PatchedHost)
    host.patch = EXPOSE_AND_ITS_ROLLBACK_FAIL
    host.launch()
    host.refuses("daemon", "expose", "10.32.0.7/12")
    with followed(Code.REPAIR_FAILED, host.report, "remains an address") as advice:
        advice.run(host, "tulle daemon hide")
    attached(host, "heir", "10.32.0.7/12")
    assert attached(host, "client").pings("10.32.0.7")


@pytest.mark.long
def test_a_blocked_removal(lab: Lab) -> None:
    one, two = lab.cluster(2)
    wait_for_address_space([one, two])
    token = wait_until(lambda: one.json("host", "invite", "--ephemeral", "--lease", "30s"))["invitation"]
    worker = lab.host()
    worker.launch("--invitation", token, one)
    address = worker.attach(worker.container("job"))
    for host in (two, worker):
        host.kill()
        lab.switch.unplug(host.switch_port)
    with followed(Code.REMOVAL_BLOCKED, one.report, from_manual=True, timeout=300) as advice:
        advice.run(one, "tulle host rm", HOST="h2")
    wait_until(lambda: one.owners() == {"h1"}, 300)
    attached(one, "heir", str(address))
    assert attached(one, "client").pings(address.ip)


@pytest.mark.long
def test_a_host_at_another_site_joins_with_the_printed_command(lab: Lab) -> None:
    one, two, far = hosts = lab.make_hosts(3)
    for host in hosts:
        host.ip("address flush dev eth0", f"address add 192.88.99.{host.number}/24 dev eth0")
        host.ip("route add default via 192.88.99.254")
    one.ip(f"link add private type veth peer name private netns {two.name}")
    for host in (one, two):
        host.ip(f"address add 10.0.0.{host.number}/24 dev private", "link set private up")
    one.launch()
    two.launch("10.0.0.1")
    lab.wait_connected([one, two])
    enter(far, one.tulle("host", "invite"))
    assert_traffic_flows(far, two)
    wait_until(lambda: any(target.get("Failure") for target in far.report()["Router"]["Connections"]), 60)
    wait_until(lambda: far.tulle("status", "--check", "--ignore", "host-overloaded"), 60)


@pytest.mark.long
def test_the_address_of_a_removed_host_in_the_printed_command_is_no_problem(lab: Lab) -> None:
    one, two, new = lab.make_hosts(3)
    one.launch()
    two.launch(one)
    lab.wait_connected([one, two])
    enter(new, one.tulle("host", "invite"))
    assert_traffic_flows(new, one)
    two.kill()
    wait_until(lambda: one.tulle("host", "rm", "--force", "h2"), 60)

    def is_healthy_without_the_seed() -> str:
        assert any(target["Failure"] for target in new.report()["Router"]["Connections"])
        return new.tulle("status", "--check", "--ignore", "host-overloaded")

    wait_until(is_healthy_without_the_seed, 60)
    new.tulle("daemon", "stop")
    new.launch(one, two)
    wait_until(is_healthy_without_the_seed, 60)
    new.try_tulle("host", "connect", two.address)
    with followed(Code.CONNECTION_DOWN, new.report) as advice:
        advice.run(new, "tulle host forget")


@pytest.mark.long
def test_the_free_addresses_belong_to_a_lost_host(lab: Lab) -> None:
    one, two = lab.cluster(2, "--ipalloc-range", "10.50.0.0/29")
    web = attached(one, "web")
    attached(two, "db")
    two.kill()
    lab.switch.unplug(two.switch_port)
    containers = [one.container(f"more{number}") for number in range(5)]
    waiting = [one.start_tulle("container", "attach", container.reference) for container in containers]
    with followed(Code.ADDRESSES_EXHAUSTED, one.report, from_manual=True) as advice:
        wait_until(lambda: advice.run(one, "tulle host rm", HOST="h2"), 60)
    assert [process.wait(180) for process in waiting] == [0] * 5
    assert all(web.pings(container.addresses()[0].ip) for container in containers)


@pytest.mark.long
def test_another_password_in_the_kubernetes_secret(lab: Lab, tmp_path: Path) -> None:
    (file := tmp_path / "password").write_text("the password in the Secret")
    with ApiServer(lab) as api:
        first, _ = start_nodes(lab, api, 2)  # a single node would adopt the password
        _, address = first.pod("web")
        api.put(("secrets", "kube-system", "tulle"), data={"password": b64encode(file.read_bytes()).decode()})
        with followed(Code.KUBE_PASSWORD_MISMATCH, first.report) as advice:
            advice.run(first, "tulle cluster rotate", FILE=file)
        new = lab.host("n3", kind=SmallNode)
        new.register(api)
        new.begin_as_node()
        new.wait_ready()
        wait_until(new.passes_readiness_probe, 60)
        assert new.pod("client")[0].pings(address)
