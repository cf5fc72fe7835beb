"""NetworkPolicy holds at every address: each client tries all addresses and ports that the kernels list."""

from collections import Counter
from collections.abc import Iterable
from ipaddress import ip_address
from typing import Any

import pytest

from lab import Lab, Namespace, wait_until
from lab.reachability import UDP, Arrival, Observer, Probe, Target, addresses_of, probes_from, targets_of
from lab.small_api_server import ApiServer, SmallNode, start_nodes
from testlib.pod_matrix import Expectation, Party

PORT = 8080
NODE_LOCAL_DNS = "169.254.20.10"
PRIVATE = ["10.0.0.0/8", "172.16.0.0/12", "192.168.0.0/16", "169.254.169.254/32"]
INTERNET = [
    {"ipBlock": {"cidr": "0.0.0.0/0", "except": PRIVATE}},
    {"ipBlock": {"cidr": "::/0", "except": ["fd99::/64"]}},  # the underlay
]
POD_RANGES = [{"ipBlock": {"cidr": cidr}} for cidr in ("10.32.0.0/12", "fd74:756c:6c65::/96")]
CLOSED = {"policyTypes": ["Ingress", "Egress"]}


class Matrix:
    """Two nodes that forward IPv6, as most do, and their pods. Each has a service on ``PORT``."""

    def __init__(self, lab: Lab, api: ApiServer, *arguments: str) -> None:
        self.nodes = start_nodes(lab, api, 2, *arguments)
        self._api = api
        self._places: list[tuple[Namespace, str, Iterable[object], Any]] = []
        self._policies: list[Any] = []
        for node in self.nodes:
            node.run("sysctl", "-qw", "net.ipv6.conf.all.forwarding=1")
            self.add_machine(node, node.short, node.address)

    def add_machine(self, machine: Namespace, node: str, address: object) -> None:
        self._places.append((machine, node, [address], None))

    def add_pod(self, name: str, node: SmallNode, **policy: Any) -> None:
        """``policy``: the spec of a NetworkPolicy for only this pod. It is in force when the pod starts."""
        if policy:
            spec = {"podSelector": {"matchLabels": {"name": name}}, **policy}
            self._policies.append(self._api.put(("networkpolicies", "default", name), spec=spec))
        sandbox, _ = node.pod(name)
        pod = dict(self._api.history)["pods", "default", name]
        self._places.append((sandbox, node.short, [entry["ip"] for entry in pod["status"]["podIPs"]], pod))
        wait_until(lambda: "tentative" not in sandbox.run("ip", "address").stdout)
        assert any(address.ip.is_link_local for address in addresses_of(sandbox))

    def check(self) -> None:
        """What is allowed works, and nothing else arrives."""
        expected = Expectation([Party.of(*place) for place in self._places], self._policies, {"default": {}})
        with Observer(list(expected.parties)) as observer:
            for place in observer.places:
                observer.listen(place, PORT)
            arrivals = _wait_for_allowed(observer, expected)
            targets = {target for place in observer.places for target in targets_of(place)}
            for client in observer.places:
                arrivals |= observer.probe(client, probes_from(client, targets))
            arrivals |= _wait_for_allowed(observer, expected)  # also collects what was slow
        wrong = [arrival for arrival in arrivals if not expected.permits(arrival)]
        assert not wrong, _summary(wrong)


def _wait_for_allowed(observer: Observer, expected: Expectation) -> set[Arrival]:
    """Also for broadcast and IPv6 multicast between the pods that no policy isolates."""
    missing = {attempt for attempt, is_required in expected.official_probes([PORT]).items() if is_required}
    pods = [party.place for party in expected.parties.values() if party.pod is not None]
    groups = [Probe(Target(ip_address(ip), UDP, PORT), None, "eth0") for ip in ("255.255.255.255", "ff02::1")]
    group_members = {
        (client, probe, server)
        for client in pods
        for probe in groups
        for server in pods
        if client is not server and expected.permits(Arrival(client, probe, server, PORT, probe.target.ip))
    }
    arrivals: set[Arrival] = set()

    def all_arrive() -> bool:
        attempts = missing | {(client, probe) for client, probe, _ in group_members}
        for client in {client for client, _ in attempts}:
            arrivals.update(observer.probe(client, [probe for one, probe in attempts if one is client], 0.1))
        missing.difference_update(arrival[:2] for arrival in arrivals)
        group_members.difference_update(arrival[:3] for arrival in arrivals)
        assert not missing | group_members, missing | group_members
        return True

    wait_until(all_arrive, 60)
    return arrivals


def _summary(wrong: Iterable[Arrival]) -> str:
    """One example for each client and server."""
    examples = {(arrival.client, arrival.server): arrival for arrival in sorted(wrong, key=str)}
    counts = Counter((arrival.client, arrival.server) for arrival in wrong)
    return "\n".join(f"{counts[pair]} like: {arrival}" for pair, arrival in examples.items())


@pytest.mark.gate
def test_network_policies_hold_at_every_address(lab: Lab) -> None:
    with ApiServer(lab) as api:
        matrix = Matrix(lab, api, "--ip-families=ipv4,ipv6")
        first, second = matrix.nodes
        matrix.add_pod("open", first)
        matrix.add_pod("closed", first, **CLOSED)
        matrix.add_pod("internet", second, policyTypes=["Egress"], egress=[{"to": INTERNET}])
        matrix.check()


@pytest.mark.parametrize("br_netfilter", [0, 1])
@pytest.mark.parametrize("families", ["ipv4", "ipv4,ipv6"])
def test_the_whole_policy_matrix_holds_even_without_daemons(
    lab: Lab, families: str, br_netfilter: int
) -> None:
    with ApiServer(lab) as api:
        matrix = Matrix(lab, api, f"--ip-families={families}", "--trusted-subnets=10.99.0.0/24")
        first, second = matrix.nodes
        filters = [f"net.bridge.bridge-nf-call-{name}={br_netfilter}" for name in ("iptables", "ip6tables")]
        for node in matrix.nodes:
            node.run("sysctl", "-qw", *filters)
            node.ip("link add dns up type bridge", f"address add {NODE_LOCAL_DNS}/32 dev dns")
        outside = lab.host("outside")
        outside.ip(*(f"route add {net} via {second.address}" for net in ("10.32.0.0/12", "169.254.0.0/16")))
        matrix.add_machine(outside, "", outside.address)

        first_node = {"ipBlock": {"cidr": f"{first.address}/32"}}
        friends = {"podSelector": {"matchLabels": {"name": "open"}}}
        matrix.add_pod("open", first)
        matrix.add_pod("closed", first, **CLOSED)
        matrix.add_pod("internet", first, policyTypes=["Egress"], egress=[{"to": INTERNET}])
        matrix.add_pod("far", second)
        matrix.add_pod("webhook", second, policyTypes=["Ingress"], ingress=[{"from": [first_node, friends]}])
        matrix.add_pod("internal", second, policyTypes=["Egress"], egress=[{"to": [*POD_RANGES, first_node]}])
        for node in matrix.nodes:
            wait_until(node.kernel_transports, 60)
        matrix.check()
        for node in matrix.nodes:
            node.stop()
        matrix.check()
