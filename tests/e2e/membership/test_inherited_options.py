"""A new host takes the defaults of its cluster, however it is started."""

import shlex

import pytest

from e2e.public_hosts import OTHER_PUBLIC, PUBLIC
from e2e.releases import VERSION_0_15, released_host, unpack_release
from lab import Host, Lab, wait_until
from lab.mode import PASSWORD
from testlib.advice import followed
from tulle.problems import Code


def has_ipv6(host: Host, name: str = "box") -> bool:
    """Whether a new container on the shared network gets an IPv6 address."""
    box = host.container(name)
    host.attach(box)
    return "fd74:" in box.run("ip", "-6", "address").stdout


def restart(host: Host, *words: str) -> None:
    host.tulle("daemon", "stop")
    host.tulle("daemon", "run", "--resume", *words)


@pytest.mark.parametrize(
    "start", ["init", "daemon run --password secret", "daemon run --unauthenticated 10.99.0.200"]
)
def test_a_new_cluster_has_ipv6_only_on_request(lab: Lab, start: str) -> None:
    host = lab.host()
    host.tulle(*start.split(), "--ipalloc-init", "consensus=1")
    assert not has_ipv6(host)
    restart(host, *(["--password", "secret"] if "secret" in start else []))
    assert not has_ipv6(host, "later")


def test_a_cluster_keeps_the_choice_of_init(lab: Lab) -> None:
    first, second = lab.make_hosts(2)
    first.tulle("init", "--container-ipv6", "always")
    restart(first)
    second.tulle(*shlex.split(first.tulle("host", "invite"))[1:])
    assert has_ipv6(first)
    assert has_ipv6(second)


def test_an_upgraded_cluster_and_its_new_hosts_keep_ipv6(lab: Lab) -> None:
    old, before, after = released_host(lab, VERSION_0_15), lab.host(), lab.host()
    old.tulle("daemon", "run", "--password", PASSWORD)
    unpack_release(old)
    restart(old, "--password", PASSWORD)
    before.launch(old)
    old.upgraded = True
    restart(old, "--password", PASSWORD)
    after.launch(old)
    for host in (old, before, after):
        assert has_ipv6(host)
        assert "--container-ipv6" not in host.view("status")


def test_a_host_that_moves_takes_the_defaults_of_its_new_cluster(lab: Lab) -> None:
    cluster, moving = lab.make_hosts(2)
    cluster.launch("--container-ipv6", "always", "--published-ports", "443")
    moving.tulle("init")
    moving.tulle(*shlex.split(cluster.tulle("host", "invite"))[1:])
    assert has_ipv6(moving)
    assert moving.json("host", "invite")["inherited"]["--published-ports"] == "443"


@pytest.mark.parametrize("by_join", [True, False], ids=["join", "service"])
def test_a_new_host_opens_no_port_that_the_cluster_restricts(lab: Lab, by_join: bool) -> None:
    first, new, client = lab.make_hosts(3)
    new.ip(f"address add {PUBLIC}/24 dev eth0")
    client.ip(f"address add {OTHER_PUBLIC}/24 dev eth0")
    first.launch("--published-addresses", "10.99.0.0/24", "--published-ports", "8080-8089")
    web = first.container("web")
    first.attach(web, "--hostname", "web")
    if by_join:
        assert "127.0.0.1" not in new.try_tulle(*shlex.split(first.tulle("host", "invite"))[1:]).stderr
    else:
        new.begin_launch(first, token=first.invite())
        new.wait_ready()
    restart(new)

    def serves(address: object, port: int) -> bool:
        return (
            client.run("busybox", "nc", "-w", "2", str(address), str(port), text="", check=False).stdout != ""
        )

    web.start("busybox", "nc", "-ll", "-p", "80", "-e", "echo", "secret")
    for port in (9090, 8080):
        first.tulle("port", "add", f"{port}:80", "web")
    wait_until(lambda: serves(new.address, 8080), what="the private address serves")
    assert not serves(PUBLIC, 8080)
    assert not serves(new.address, 9090)

    restart(new, "--published-addresses", "")
    wait_until(lambda: serves(PUBLIC, 8080), what="a flag takes precedence")


def test_join_says_if_the_host_has_none_of_the_addresses(lab: Lab) -> None:
    first, new = lab.make_hosts(2)
    first.launch("--published-addresses", f"{first.address}/32")
    joined = new.try_tulle(*shlex.split(first.tulle("host", "invite"))[1:])
    assert joined.returncode == 0
    assert joined.stderr.count("published ports open only on 127.0.0.1") == 1
    assert "127.0.0.1" not in first.view("status")
    with followed(Code.PORTS_LOOPBACK_ONLY, new.report, str(first.address)) as advice:
        advice.run(lambda command: restart(new, *command.split()[2:]), "tulle set", ADDRESS=new.address)


def test_a_host_that_first_starts_in_a_partition_gets_the_limits_later(lab: Lab) -> None:
    first, new = lab.make_hosts(2)
    first.launch("--published-addresses", f"{first.address}/32")
    lab.partition([first], [new])
    new.begin_launch(first, token=first.invite())
    new.wait_ready()
    lab.heal()
    wait_until(lambda: "published ports open only on 127.0.0.1" in new.try_tulle("status").stdout)
    lab.wait_connected([first, new])


def publish_web(host: Host) -> None:
    web = host.container("web")
    host.attach(web, "--hostname", "web")
    web.start("busybox", "nc", "-ll", "-p", "80", "-e", "echo", "secret")
    host.tulle("port", "add", "8080:80", "web")


def is_served(client: Host, address: object) -> bool:
    return client.run("busybox", "nc", "-w", "2", str(address), "8080", text="", check=False).stdout != ""


def test_a_host_with_a_password_opens_no_port_until_a_peer_responds(lab: Lab) -> None:
    """Here the two hosts form a new cluster, in which each lists both."""
    first, second, client = lab.make_hosts(3)
    start = "daemon", "run", "--password", PASSWORD, "--ipalloc-init", "consensus=1"
    first.tulle(*start, str(first.address), str(second.address))
    publish_web(first)
    wait_until(lambda: "which ports its cluster restricts" in first.try_tulle("status").stdout)
    assert not is_served(client, first.address)
    second.tulle(*start[:-1], "observer", str(first.address), str(second.address))
    for host in (first, second):
        wait_until(lambda host=host: is_served(client, host.address), what="the port opens")


def test_a_host_whose_peer_stays_down_opens_its_ports_with_addresses_of_its_own(lab: Lab) -> None:
    host, down = lab.make_hosts(2)
    host.tulle("daemon", "run", "--password", PASSWORD, "--ipalloc-init", "consensus=1", str(down.address))
    publish_web(host)

    def restart_with_option(command: str) -> None:
        restart(host, "--password", PASSWORD, *command.split()[2:])

    with followed(Code.PORT_UNAVAILABLE, host.report, "which ports its cluster restricts") as advice:
        advice.run(restart_with_option, "tulle set", ADDRESS=host.address)
    wait_until(lambda: is_served(down, host.address), what="the port opens")


def test_a_new_cluster_opens_its_ports_while_one_listed_host_is_down(lab: Lab) -> None:
    first, second, down = hosts = lab.make_hosts(3)
    for host in (first, second):
        host.tulle("daemon", "run", "--password", PASSWORD, *(str(each.address) for each in hosts))
    publish_web(first)
    for host in (first, second):
        wait_until(lambda host=host: is_served(down, host.address), what="the port opens")


def test_a_host_that_joins_through_the_previous_release_gets_its_addresses(lab: Lab) -> None:
    old, new, client = released_host(lab), lab.host(), lab.host()
    new.ip(f"address add {PUBLIC}/24 dev eth0")
    client.ip(f"address add {OTHER_PUBLIC}/24 dev eth0")
    old.tulle("daemon", "run", "--password", PASSWORD, "--published-addresses", "10.99.0.0/24")
    publish_web(old)
    new.launch(old)
    wait_until(lambda: is_served(client, new.address), what="the private address serves")
    assert not is_served(client, PUBLIC)
