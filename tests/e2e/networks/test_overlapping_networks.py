"""Both sides of a partition have chosen one subnet, and their containers have equal addresses."""

from collections.abc import Iterator
from contextlib import ExitStack, closing
from ipaddress import IPv4Address
from typing import NamedTuple

import pytest

from e2e.egress_lab import FAR, FAR_6, PORT, exit_of, leaves, routed, site_behind, warnings
from e2e.port_backends import CLIENT, Answering, ask
from lab import Container, Host, Lab, wait_until
from lab.address_space import wait_for_address_space
from lab.container import receive_all
from testlib.problem_codes import provoked
from tulle.problems import Code

SUBNET, TWICE = "10.70.0.0/24", "10.70.0.2"


class Cluster(NamedTuple):
    """``shop`` runs on the first host and ``blog`` on the second, each on the network with its name."""

    hosts: list[Host]
    shop: Container
    blog: Container
    client: Container


def start(host: Host, name: str, network: str, address: str) -> Container:
    return routed(host, name, "--network", network, f"{address}/24")


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    with Lab() as lab, ExitStack() as servers:
        first, second, third = hosts = lab.cluster(3)
        client = lab.container("client")
        lab.switch.plug(client, "eth0", "pclient")
        client.ip(f"address add {CLIENT}/24 dev eth0")
        for host in hosts:
            site = site_behind(host, servers)
            site.ip(f"route add 192.168.8.1/32 dev eth0 src {FAR}")  # the source of its UDP replies
        wait_for_address_space(hosts)
        lab.partition([first], [second], [third])
        containers = []
        for host, name, port in ((first, "shop", 8001), (second, "blog", 8002)):
            host.tulle("network", "create", "--subnet", SUBNET, "--ipv6", name)
            containers.append(start(host, "web", name, TWICE))
            servers.callback(Answering(containers[-1], name, 80).close)
            host.tulle("port", "add", str(port), "web:80", "--network", name)
        third.tulle("network", "create", "--subnet", SUBNET, "--internal", "vault")
        for host, name, options in ((first, "db", ["--ipv6"]), (second, "api", [])):  # two definitions
            host.tulle("network", "create", "--subnet", "10.71.0.0/24", *options, "split")
            servers.callback(Answering(start(host, name, "split", "10.71.0.2"), name, 80).close)
        second.tulle("port", "add", "8003", "api:80", "--network", "split")
        lab.heal()
        lab.wait_connected(hosts)
        for host in hosts:
            wait_until(lambda host=host: len(host.json("network", "ls")["networks"]) == 5, 60)
            wait_until(lambda host=host: host.tulle("port", "ls").count(f"{TWICE}:80") == 2, 60)
        yield Cluster(hosts, containers[0], containers[1], client)


def wait_served(cluster: Cluster, host: Host, *served: str) -> None:
    """Wait until exactly these networks answer at their ports. No answer may ever come from the other."""

    def answering() -> tuple[str, ...]:
        ports = {"shop": 8001, "blog": 8002}
        answers = {name: ask(cluster.client, host.address, port) for name, port in ports.items()}
        if any(answer not in ("", f"{name} {CLIENT}") for name, answer in answers.items()):
            pytest.fail(f"the wrong container has answered on {host.short}: {answers}")
        return tuple(name for name, answer in answers.items() if answer)

    wait_until(lambda: answering() == served, 60)


@pytest.mark.smoke("overlaps")
@pytest.mark.gate
def test_a_port_reaches_its_own_network_or_is_refused(cluster: Cluster) -> None:
    for host, served, refused in zip(
        cluster.hosts, ("shop", "blog", "shop"), ("blog", "shop", "blog"), strict=True
    ):
        wait_served(cluster, host, served)
        assert f"web.{refused}" in provoked(Code.PORT_UNAVAILABLE, host.report())
        reason = f"{TWICE} on the network {refused}"
        wait_until(lambda host=host, reason=reason: reason in warnings(host), 60)


def test_a_port_tells_two_networks_with_one_name_apart(cluster: Cluster) -> None:
    first, *others = cluster.hosts
    for host in others:
        assert wait_until(lambda host=host: ask(cluster.client, host.address, 8003), 60) == f"api {CLIENT}"
    wait_until(lambda: "api.split" in first.tulle("port", "ls"), 60)
    assert ask(cluster.client, first.address, 8003) == ""


def test_each_container_keeps_its_dns_and_egress(cluster: Cluster) -> None:
    for host, container in zip(cluster.hosts, (cluster.shop, cluster.blog), strict=False):
        leaves(container, FAR, host)
        leaves(container, FAR_6, host)
        assert container.resolve("web") == [IPv4Address(TWICE)]


def test_a_container_cannot_join_two_overlapping_networks(cluster: Cluster) -> None:
    attach = "container", "attach", "--network", "blog", cluster.shop.reference
    assert f"is on {SUBNET} already" in cluster.hosts[0].refuses(*attach).stderr


def test_an_internal_network_on_the_same_host_stays_apart(cluster: Cluster) -> None:
    first = cluster.hosts[0]
    safe = start(first, "safe", "vault", "10.70.0.3")
    assert safe.resolve("safe") == [IPv4Address("10.70.0.3")]
    assert not cluster.shop.resolve("safe.vault.tulle.internal.")
    assert not exit_of(safe, FAR)
    leaves(cluster.shop, FAR, first)


def test_a_new_local_container_takes_the_address_from_a_backend(cluster: Cluster) -> None:
    third = cluster.hosts[2]
    wait_served(cluster, third, "shop")
    local = start(third, "local", "vault", TWICE)
    with closing(Answering(local, "vault", 80)):
        wait_served(cluster, third)
        assert local.resolve("local") == [IPv4Address(TWICE)]
    third.tulle("container", "detach", "--network", "vault", f"netns:{local.name}")
    wait_served(cluster, third, "shop")


@pytest.mark.gate
def test_an_egress_gateway_sends_no_reply_to_another_network(cluster: Cluster) -> None:
    first, second, third = cluster.hosts
    for network in ("shop", "blog"):
        first.tulle("gateway", "add", "--internet", "--network", network, first.short)
    for network, address in (("shop", "10.70.0.4"), ("blog", "10.70.0.5")):
        leaves(start(third, f"only-{network}", network, address), FAR, first)
    wait_until(lambda: exit_of(cluster.blog, FAR) == "", 60, f"{second.short} uses the gateway")
    with cluster.shop.socket() as listener, cluster.blog.socket() as sender:
        for end in (listener, sender):
            end.bind(("", 7000))
        sender.sendto(b"?", (FAR, PORT))
        assert receive_all([listener]) == [[]]
    leaves(cluster.shop, FAR, first)

    first.run("nft", "delete", "table", "inet", "tulle-overlaps")
    wait_until(lambda: "tulle-overlaps" in first.run("nft", "list", "tables").stdout, 60)
    saved = first.run("nft", "list", "table", "inet", "tulle-overlaps").stdout
    cluster.client.run("nft", "-f", "-", text=saved)
