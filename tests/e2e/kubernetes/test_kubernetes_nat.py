"""A public node, and workers in two homes with the same subnet.

``tests/systems/kubernetes`` has a real cluster.
"""

import contextlib
import itertools
import re
import time
from collections.abc import Iterator
from functools import partial
from ipaddress import IPv4Address
from typing import NamedTuple

import pytest

from lab import Lab, wait_until
from lab.cloud import Cloud, guide_commands, guide_firewall
from lab.echo import TCP, UDP, ask, is_open, serve
from lab.nat import Kind, Nat
from lab.saved_firewall import assert_loads_at_boot
from lab.small_api_server import ApiServer, SmallNode
from testlib.problem_codes import provoked
from tulle.problems import Code

PORT, API_PORT, NODE_PORT, SSH, REGISTRY = 10250, 8443, 30080, 22, 5000
SETTING = "--nodes-behind-nat"


class Sites(NamedTuple):
    public: SmallNode
    first: SmallNode
    second: SmallNode
    first_home: Nat

    @property
    def nodes(self) -> tuple[SmallNode, ...]:
        return self.public, self.first, self.second


@pytest.fixture(scope="module")
def sites() -> Iterator[Sites]:
    """The public node lacks the setting until the first test has run."""
    with Lab() as lab, ApiServer(lab) as api, contextlib.ExitStack() as cleanup:
        api.put(("endpointslices", "default", "kubernetes"), ports=[{"port": API_PORT}])
        public = lab.host("n1", kind=SmallNode)
        public.ip(f"route add default via {api.host.address}")  # it forwards nothing
        public.nft(f"""table ip provider {{ chain arriving {{ type filter hook prerouting priority -150
            iifname != "eth0" accept; tcp dport {{ {SSH}, {API_PORT} }} accept; {guide_firewall()}; }}; }}""")
        public.run("sh", "-ec", guide_commands("iptables"))
        homes = [
            Nat(lab, f"home{number}", number, Kind.PORT_RESTRICTED, lan="192.168.1.1/24") for number in (1, 2)
        ]
        workers = [lab.host(name, kind=SmallNode, plugged=False) for name in ("n2", "n3")]
        for home, worker, address in zip(homes, workers, ("192.168.1.20", "192.168.1.30"), strict=True):
            home.adopt_host(worker, IPv4Address(address))
        made = Sites(public, workers[0], workers[1], homes[0])
        for node in made.nodes:
            node.register(api)
            node.run("sysctl", "-qw", "net.ipv4.conf.all.rp_filter=1")
            for port in (PORT, API_PORT, SSH):
                serve(cleanup, node, port, "0.0.0.0")
        for node in made.nodes:
            node.begin_as_node(*([] if node is public else [SETTING]))
        for node in made.nodes:
            node.wait_ready()
            wait_until(node.passes_readiness_probe, 60)
        yield made


@pytest.fixture(scope="module")
def routed(sites: Sites) -> Sites:
    sites.public.stop()
    sites.public.begin_as_node(SETTING)
    sites.public.wait_ready()
    for client, server in itertools.permutations(sites.nodes, 2):
        wait_until(partial(is_open, client, server.address, PORT), 60, f"{client.short} to {server.short}")
    return sites


def pod_network_address(node: SmallNode) -> str:
    return (
        node.run("ip", "-4", "-o", "address", "show", "tulle", "scope", "global")
        .stdout.split()[3]
        .split("/")[0]
    )


def is_quiet(node: SmallNode) -> bool:
    assert node.report()["Warnings"] == []
    return True


def test_without_the_setting_the_status_suggests_it(sites: Sites) -> None:
    public = sites.public
    wait_until(lambda: "n2, n3" in provoked(Code.KUBE_NODE_BEHIND_NAT, public.report()), 60, interval=0.5)
    assert "TULLE_NODES_BEHIND_NAT=1" in provoked(Code.KUBE_NODE_BEHIND_NAT, public.report())
    assert "connection-down" not in [problem["Code"] for problem in public.report()["Problems"]]
    assert "tulle-nodes" not in public.run("nft", "list", "tables").stdout


def test_nodes_and_pods_reach_each_internal_ip(routed: Sites) -> None:
    for node in routed.nodes:
        pod, _ = node.pod(f"on-{node.short}")
        for server in set(routed.nodes) - {node}:
            for client, (kind, size) in itertools.product((node, pod), ((TCP, 200_000), (UDP, 4000))):
                name, seen = wait_until(partial(ask, client, server.address, PORT, kind, size))
                assert name == server.name
                assert seen == pod_network_address(node)
    for port in (SSH, API_PORT):
        _, seen = wait_until(partial(ask, routed.first, routed.public.address, port))
        assert seen == str(routed.first_home.outside), "it does not depend on the overlay"
    assert wait_until(partial(is_open, routed.public, routed.first.address, SSH))
    assert not is_open(routed.public, routed.first.address, API_PORT), "the API server's port is not routed"
    for node in routed.nodes:
        wait_until(partial(is_quiet, node), 60, interval=0.5)


def test_services_and_policies_apply_to_routed_connections(routed: Sites) -> None:
    public, first, second = routed.nodes
    (client, _), (backend, address) = public.pod("client"), second.pod("backend")
    rules = "table ip proxy {{ chain {0} {{ type nat hook {0} priority -100; {1}; }}; }}"
    for hook in ("prerouting", "output"):  # a Service whose backend has hostNetwork
        public.nft(rules.format(hook, f"ip daddr 10.96.0.9 dnat to {first.address}"))
    first.nft(rules.format("prerouting", f"tcp dport {NODE_PORT} dnat to {address}:80"))
    with contextlib.ExitStack() as cleanup:
        serve(cleanup, backend, 80)
        for place in (public, client):
            assert wait_until(partial(ask, place, "10.96.0.9", PORT, size=200_000))[0] == first.name
            assert wait_until(partial(ask, place, first.address, NODE_PORT))[0] == backend.name

    allowed = [{"to": [{"ipBlock": {"cidr": f"{first.address}/32"}}]}]
    policy = {
        "podSelector": {"matchLabels": {"name": "client"}},
        "policyTypes": ["Egress"],
        "egress": allowed,
    }
    public.api.put(("networkpolicies", "default", "only-first"), spec=policy)
    wait_until(lambda: "only-first" in public.run("nft", "list", "ruleset").stdout)
    assert wait_until(partial(is_open, client, first.address, PORT))
    assert not is_open(client, second.address, PORT)


def claim(node: SmallNode, *further: str) -> None:
    """Set the node's InternalIPs, as its kubelet does."""
    addresses = [{"type": "InternalIP", "address": address} for address in (str(node.address), *further)]
    node.api.put(("nodes", "", node.short), status={"addresses": addresses})


def routes_of(node: SmallNode) -> list[str]:
    return [line.split()[0] for line in node.run("ip", "route", "show", "table", "6787").stdout.splitlines()]


def test_a_node_gets_no_traffic_for_foreign_addresses_that_it_claims(routed: Sites) -> None:
    public, second = routed.public, routed.second
    unused, behind_router, not_private = "192.168.1.31", "172.20.0.5", "203.0.113.7"
    in_pod_range = str(IPv4Address(pod_network_address(second)) + 200)
    public.api.host.ip(f"address add {behind_router}/32 dev lo")
    claim(second, unused, behind_router, not_private, in_pod_range, "fd00:1::30")
    try:
        wait_until(lambda: unused in routes_of(public), 60)
        assert set(routes_of(public)) == {str(routed.first.address), str(second.address), unused}
        problems = str(public.report()["Problems"])
        for address in (behind_router, not_private, in_pod_range, "fd00:1::30"):
            assert f"{address} of n3 is not routed" in problems
    finally:
        claim(second)
        wait_until(lambda: unused not in routes_of(public), 60)


def test_rules_and_routes_that_block_the_overlay_are_reported(routed: Sites) -> None:
    public, first, second = routed.nodes
    rule, route = f"OUTPUT -o eth0 -d {first.address} -j DROP".split(), f"blackhole {second.address}"
    public.run("iptables", "-A", *rule)
    public.ip(f"route add {route}")
    try:
        expected = f"blocks {first.address}, {second.address}"
        wait_until(lambda: expected in str(public.report()["Problems"]), 60, interval=0.5)
    finally:
        public.run("iptables", "-D", *rule)
        public.ip(f"route delete {route}")


def test_a_udp_flow_that_is_older_than_its_route_takes_it(routed: Sites) -> None:
    """As after a reboot, when a pod with hostNetwork starts before tulle."""
    public, first, address = routed.public, routed.first, "172.21.0.5"
    first.ip(f"address add {address}/32 dev lo")
    with contextlib.ExitStack() as cleanup, public.socket() as client:
        serve(cleanup, first, PORT + 1, address)
        client.settimeout(0.2)

        def is_answered() -> bool:
            client.sendto(b"x", (address, PORT + 1))
            with contextlib.suppress(TimeoutError):
                return bool(client.recv(100))
            return False

        assert not is_answered()
        claim(first, address)
        cleanup.callback(claim, first)
        wait_until(is_answered, 30)


def test_an_address_of_the_own_lan_is_not_taken_away(routed: Sites) -> None:
    first, second = routed.first, routed.second
    printer = first.lab.host("printer", plugged=False)
    routed.first_home.adopt_host(printer, second.address)
    with contextlib.ExitStack() as cleanup:
        serve(cleanup, printer, PORT)
        assert wait_until(partial(ask, printer, first.address, PORT))[0] == first.name
        wait_until(lambda: ask(first, second.address, PORT)[0] == printer.name, 60, interval=0.5)
    assert "192.168.1.30 of n3" in provoked(Code.KUBE_NODE_UNROUTED, first.report())
    assert wait_until(partial(ask, routed.public, second.address, PORT))[0] == second.name


def test_an_address_of_two_nodes_is_reported_and_not_routed(routed: Sites) -> None:
    public, addresses = routed.public, [{"type": "InternalIP", "address": str(routed.second.address)}]
    public.api.put(("nodes", "", "twin"), status={"addresses": addresses})
    wait_until(lambda: "n3, twin have the same InternalIP" in str(public.report()["Problems"]))
    wait_until(
        lambda: str(routed.second.address) not in public.run("ip", "route", "show", "table", "all").stdout
    )
    public.api.put(("nodes", "", "twin"), status={})


def test_a_saved_ruleset_loads_at_boot(routed: Sites) -> None:
    assert "tulle-nodes" in assert_loads_at_boot(routed.first)


def test_a_node_without_its_daemon_reaches_a_registry_on_the_public_node(routed: Sites) -> None:
    """A rolling update stops the daemon before it pulls the next image."""
    public, first, _ = routed.nodes
    public.nft(f"insert rule ip provider arriving tcp dport {REGISTRY} accept")
    with contextlib.ExitStack() as cleanup:
        serve(cleanup, public, REGISTRY)
        first.stop()
        try:
            _, seen = wait_until(partial(ask, first, public.address, REGISTRY))
        finally:
            first.relaunch()
        assert seen == str(routed.first_home.outside)
    wait_until(partial(is_open, first, public.address, PORT), 60)


def test_the_routes_are_restored_outlive_the_daemon_and_end_with_the_setting(routed: Sites) -> None:
    public, first = routed.public, routed.first
    public.nft("delete table ip tulle-nodes")
    public.ip("route flush table 6787", "rule delete table 6787")
    wait_until(partial(is_open, public, first.address, PORT), 60)

    def traces() -> list[str]:
        listing = public.run("sh", "-ec", "nft list tables; ip rule; ip route show table all").stdout
        return [line for line in listing.splitlines() if re.search("678[78]|tulle-nodes", line)]

    public.stop()
    assert len(traces()) >= 3
    public.begin_as_node()
    public.wait_ready()
    wait_until(lambda: not traces())


@pytest.mark.long
def test_a_cloud_server_is_found_at_its_external_ip_and_stops_dialling_homes(lab: Lab) -> None:
    with ApiServer(lab) as api, contextlib.ExitStack() as cleanup:
        server, worker = nodes = [lab.host(name, kind=SmallNode, plugged=False) for name in ("n1", "n2")]
        cloud = Cloud(lab, 1)
        for node, router in zip(nodes, (cloud, Nat(lab, "home", 2, Kind.PORT_RESTRICTED)), strict=True):
            router.adopt_host(node, router.free_address())
            node.register(api)
            serve(cleanup, node, PORT)
            node.begin_as_node(SETTING)
            node.wait_ready()
        remedy = wait_until(lambda: provoked(Code.KUBE_NODE_ADDRESS, worker.report()), 90, interval=1)
        assert "ExternalIP" in remedy
        addresses = {"InternalIP": server.address, "ExternalIP": cloud.outside}
        listed = [{"type": kind, "address": str(address)} for kind, address in addresses.items()]
        api.put(("nodes", "", "n1"), status={"addresses": listed})
        for client, other in itertools.permutations(nodes):
            wait_until(partial(is_open, client, other.address, PORT), 90)
            wait_until(lambda client=client: not client.report()["Problems"], 60, interval=1)

        def is_silent() -> bool:
            before = cloud.forbidden_packets()
            time.sleep(25)
            return cloud.forbidden_packets() == before

        wait_until(is_silent, 100)


@pytest.mark.long
def test_a_public_address_returns_to_the_underlay_while_the_overlay_fails(lab: Lab) -> None:
    with ApiServer(lab) as api, contextlib.ExitStack() as cleanup:
        client, server = nodes = [lab.host(name, kind=SmallNode) for name in ("n1", "n2")]
        for node in nodes:
            node.address = IPv4Address("203.0.113.0") + node.number
            node.ip(f"address add {node.address}/24 dev eth0")
            node.register(api)
            node.begin_as_node(SETTING)
        for node in nodes:
            node.wait_ready()
            wait_until(node.passes_readiness_probe, 60)
        serve(cleanup, server, PORT)
        wait_until(
            lambda: ask(client, server.address, PORT)[1] == pod_network_address(client), 60, interval=1
        )
        lab.switch.rules("udp dport { 6783, 6784 } drop")
        wait_until(lambda: ask(client, server.address, PORT)[1] == str(client.address), 60, interval=1)
