"""What `status` and `trace` say on a Kubernetes node agrees with what its pods get."""

import contextlib
import shlex
from collections.abc import Callable, Iterator
from functools import partial

import pytest

from lab import Lab, firewalls, wait_until
from lab.echo import ask, is_open, serve
from lab.small_api_server import API_CLUSTER_IP, ApiServer, SmallNode, start_nodes
from testlib.advice import followed
from tulle.problems import Code

PORT, API_PORT = 5432, 6443


@pytest.fixture
def cleanup(lab: Lab) -> Iterator[contextlib.ExitStack]:
    with contextlib.ExitStack() as stack:
        yield stack


@pytest.fixture
def node(lab: Lab, cleanup: contextlib.ExitStack) -> SmallNode:
    return start_nodes(lab, cleanup.enter_context(ApiServer(lab)), 1, "--ip-families=ipv4,ipv6")[0]


def wait_for_trace(command: Callable[..., object], target: str, *expected: str) -> None:
    """``command``: ``node.tulle`` if the target must be reachable, or else ``node.refuses``."""

    def agrees() -> bool:
        result = command("trace", "default/web", target)
        output = " ".join(str(getattr(result, "stdout", result)).split())
        assert all(text in output for text in expected), output
        return True

    wait_until(agrees, interval=1)


def put_api_endpoint(node: SmallNode, address: object) -> None:
    endpoints = [{"addresses": [str(address)]}]
    node.api.put(("endpointslices", "default", "kubernetes"), ports=[{"port": API_PORT}], endpoints=endpoints)


def forward_cluster_ip(node: SmallNode) -> None:
    """As kube-proxy does."""
    service = f"ip daddr {API_CLUSTER_IP} tcp dport 443 dnat to {node.address}:{API_PORT}"
    node.nft(f"table ip proxy {{ chain services {{ type nat hook prerouting priority -100; {service}; }}; }}")


def problem_codes(node: SmallNode) -> set[str]:
    return {problem["Code"] for problem in node.report()["Problems"]}


def test_trace_applies_policies_in_the_family_of_the_address(
    node: SmallNode, cleanup: contextlib.ExitStack
) -> None:
    (web, _), (database, ipv4) = node.pod("web"), node.pod("db")
    ipv6 = f"fd74:756c:6c65::{ipv4}"
    serve(cleanup, database, PORT)
    for cidr, allowed, denied in (("10.0.0.0/8", ipv4, ipv6), ("fd00::/8", ipv6, ipv4)):
        spec = {"podSelector": {"matchLabels": {"name": "db"}}, "policyTypes": ["Ingress"]}
        spec["ingress"] = [{"from": [{"ipBlock": {"cidr": cidr}}]}]
        node.api.put(("networkpolicies", "default", "private"), spec=spec)
        wait_for_trace(node.refuses, f"[{denied}]:{PORT}", f"default/private blocks port {PORT}")
        wait_for_trace(node.tulle, f"[{allowed}]:{PORT}", f"default/private allows port {PORT}")
        assert wait_until(partial(ask, web, allowed, PORT))
        assert not is_open(web, denied, PORT)


def test_ufw_on_the_control_plane_node_is_reported(node: SmallNode, cleanup: contextlib.ExitStack) -> None:
    web, _ = node.pod("web")
    serve(cleanup, node, API_PORT)
    forward_cluster_ip(node)
    wait_until(partial(ask, web, API_CLUSTER_IP, 443))
    put_api_endpoint(node, node.api.host.address)
    firewalls.start_ufw(node, firewalls.unpack())
    firewalls.ufw(node, "allow", "from", "10.99.0.0/24")  # the other nodes
    firewalls.ufw(node, "deny", f"{API_PORT}/tcp")
    wait_until(lambda: "tulle" in node.run("iptables", "-S", "FORWARD").stdout)
    assert not is_open(web, API_CLUSTER_IP, 443)
    assert "kube-api-blocked" not in problem_codes(node), "the API server is on another machine"

    put_api_endpoint(node, node.address)
    chain = "ip filter ufw-user-input"  # it has the rule; INPUT only drops what no rule matches
    wait_for_trace(node.refuses, f"{API_CLUSTER_IP}:443", "is the API server's Service", chain)
    with followed(Code.KUBE_API_BLOCKED, node.report, "ip filter INPUT") as advice:
        assert not is_open(web, API_CLUSTER_IP, 443), "the firewall stays as it is"
        advice.run(lambda command: firewalls.ufw(node, *shlex.split(command)[1:]), "ufw ")
    assert wait_until(partial(ask, web, API_CLUSTER_IP, 443))

    # The usual policy for a controller, which does not allow the node's address on the pod network.
    egress = [{"to": [{"ipBlock": {"cidr": f"{node.address}/32"}}], "ports": [{"port": API_PORT}]}]
    spec = {"podSelector": {}, "policyTypes": ["Egress"], "egress": egress}
    node.api.put(("networkpolicies", "default", "api"), spec=spec)
    wait_for_trace(node.tulle, f"{API_CLUSTER_IP}:443", "default/api allows", f"port {API_PORT} is open")


def test_firewalld_accepts_only_the_cluster_ip(node: SmallNode, cleanup: contextlib.ExitStack) -> None:
    web, _ = node.pod("web")
    serve(cleanup, node, API_PORT)
    put_api_endpoint(node, node.address)
    forward_cluster_ip(node)
    firewalls.start_firewalld(node, firewalls.unpack())
    wait_until(lambda: not is_open(web, node.address, API_PORT))
    assert wait_until(partial(ask, web, API_CLUSTER_IP, 443))
    wait_for_trace(node.tulle, f"{API_CLUSTER_IP}:443", f"port {API_PORT} is open")
    assert "kube-api-blocked" not in problem_codes(node)


def test_a_cluster_ip_without_kube_proxy_is_unreachable(
    node: SmallNode, cleanup: contextlib.ExitStack
) -> None:
    node.pod("web")
    serve(cleanup, node, API_PORT)
    put_api_endpoint(node, node.address)
    wait_for_trace(node.refuses, f"{API_CLUSTER_IP}:443", "kube-proxy should forward", "is unreachable")


@pytest.mark.parametrize(
    ("rules", "is_blocked"),
    [
        ("policy drop;", True),
        ("policy accept; tcp dport 22 accept; reject;", True),
        (f"policy accept; tcp dport {API_PORT} ip saddr != 10.99.0.0/24 drop;", True),
        (f"policy drop; tcp dport {API_PORT} accept;", False),
        ("policy drop; iifname tulle accept;", False),
    ],
)
def test_other_input_chains(
    node: SmallNode, cleanup: contextlib.ExitStack, rules: str, is_blocked: bool
) -> None:
    web, _ = node.pod("web")
    serve(cleanup, node, API_PORT)
    put_api_endpoint(node, node.address)

    def load(rules: str) -> None:
        policy, _, rest = rules.partition(";")
        head = f"type filter hook input priority 0; {policy}; ct state established accept; iif lo accept;"
        node.nft(
            f"table inet own; delete table inet own; table inet own {{ chain incoming {{ {head}{rest} }}; }}"
        )

    load("policy accept;" if is_blocked else "policy drop;")
    wait_until(lambda: ("kube-api-blocked" in problem_codes(node)) != is_blocked)
    load(rules)
    wait_until(lambda: ("kube-api-blocked" in problem_codes(node)) == is_blocked)
    wait_until(lambda: is_open(web, node.address, API_PORT) != is_blocked)


def test_a_public_address_reads_no_metrics(lab: Lab, cleanup: contextlib.ExitStack) -> None:
    (node,) = start_nodes(lab, cleanup.enter_context(ApiServer(lab)), 1, "--metrics-addr=0.0.0.0:6781")
    client, public = lab.host(), "203.0.113.9"
    client.ip(f"address add {public}/32 dev lo")
    node.ip(f"route add {public}/32 via {client.address}")

    def status_for(source: object) -> str:
        url, options = f"http://{node.address}:6781/metrics", ("--noproxy", "*", "-so", "/dev/null")
        return client.run("curl", *options, "-w", "%{http_code}", "--interface", source, url).stdout

    assert (status_for(client.address), status_for(public)) == ("200", "403")
