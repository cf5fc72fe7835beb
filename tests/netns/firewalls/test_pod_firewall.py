"""The parts of a Kubernetes node that depend on the kernel and on other software's rules."""

import socket
from contextlib import closing
from ipaddress import IPv4Address, ip_network
from unittest.mock import Mock

import pytest

from lab import Lab, wait_until
from testlib.problem_codes import provoked
from tulle.features.kubernetes.policies import Policies
from tulle.host.firewall.kubernetes import pods_denied
from tulle.host.firewall.kubernetes.pods_denied import read_flows
from tulle.host.firewall.kubernetes.pods_iptables import kube_proxy_ranges
from tulle.host.firewall.kubernetes.pods_policy import KernelSupport, PolicyTables, probe_kernel
from tulle.host.netlink.conntrack import forget_addresses
from tulle.host.nftables import nfnetlink
from tulle.problems import Code
from tulle.resources.network_policy.ruleset import Ruleset

BRIDGE_FILTERS = "net.bridge.bridge-nf-call-iptables", "net.bridge.bridge-nf-call-ip6tables"


@pytest.mark.parametrize("backend", ["nft", "legacy", "nftables", "nftables since 1.36"])
def test_the_ranges_of_kube_proxy_are_read_from_its_rules(lab: Lab, backend: str) -> None:
    node, ranges = lab.container("node"), {"ip": "10.42.0.0/20", "ip6": "2001:db8:42::/56"}
    assert node.inside(kube_proxy_ranges) is None
    for family, pods in ranges.items():
        backend_pod, service = ip_network(pods)[5], ip_network(pods)[-1] + 2
        if backend == "nftables":
            node.nft(f"""table {family} kube-proxy {{
                chain mark-for-masquerade {{ mark set mark | 0x4000; }}
                chain endpoint {{ {family} saddr {backend_pod} jump mark-for-masquerade; }}
                chain service {{
                    {family} daddr {service} tcp dport 443 {family} saddr != {pods} jump mark-for-masquerade
                }}
            }}""")
        elif backend == "nftables since 1.36":
            node.nft(f"""table {family} kube-proxy {{
                set cluster-ips {{ typeof {family} daddr; }}
                chain services {{
                    {family} daddr @cluster-ips {family} saddr != {pods} mark set mark | 0x4000
                    {family} daddr {service} tcp dport 443 accept
                }}
            }}""")
        else:
            rules = [
                *("*nat", ":KUBE-MARK-MASQ -", ":KUBE-SEP-A -", ":KUBE-SVC-A -"),
                f"-A KUBE-SEP-A -s {backend_pod} -j KUBE-MARK-MASQ",
                f"-A KUBE-SVC-A ! -s {pods} -d {service} -p tcp --dport 443 -j KUBE-MARK-MASQ",
                "COMMIT\n",
            ]
            node.run(f"{family}tables-{backend}-restore", "--wait", text="\n".join(rules))
    assert node.inside(kube_proxy_ranges) == tuple(map(ip_network, ranges.values()))


def test_policies_hold_without_the_optional_parts_of_nftables(lab: Lab) -> None:
    node, sender, isolated = (lab.container(name) for name in ("node", "sender", "isolated"))
    assert node.inside(probe_kernel) == KernelSupport(bridge=True, recording=True)
    support = KernelSupport(bridge=False, recording=False)
    policies = node.inside(lambda: Policies(Mock(), "n1", dict, "tulle", support, ()))
    node.run("sysctl", "-qw", *(f"{name}=0" for name in BRIDGE_FILTERS))
    assert "family bridge" in provoked(Code.KUBE_POLICY_UNENFORCED, node.inside(policies.problems))
    node.run("sysctl", "-qw", *(f"{name}=1" for name in BRIDGE_FILTERS))
    assert "family bridge" in provoked(Code.KUBE_KERNEL_LIMITED, node.inside(policies.problems))
    policies._tables.close()

    node.ip("link add tulle up type bridge")
    for number, pod in enumerate((sender, isolated), 1):
        node.ip(f"link add pod{number} up master tulle type veth peer name eth0 netns {pod.name}")
        pod.ip(f"address add 10.32.0.{number}/24 dev eth0", "link set eth0 up")
    with sender.socket() as source, isolated.socket() as sink:
        source.setsockopt(socket.SOL_SOCKET, socket.SO_BROADCAST, 1)
        sink.bind(("", 9000))
        sink.settimeout(0.2)

        def arrives(address: str, marker: bytes) -> bool:
            source.sendto(marker, (address, 9000))
            try:
                while sink.recv(100) != marker:
                    pass
            except TimeoutError:
                return False
            return True

        wait_until(lambda: arrives("10.32.0.2", b"unicast") and arrives("10.32.0.255", b"broadcast"))
        tables, pods = (
            node.inside(lambda: PolicyTables("tulle", support)),
            frozenset([int(IPv4Address("10.32.0.2"))]),
        )
        tables.write(Ruleset(isolated={"Ingress": pods, "Egress": frozenset()}))
        assert tables.difference() == ""
        tables.close()
        assert node.run("nft", "list", "tables").stdout == "table inet tulle-pods\n"
        assert not arrives("10.32.0.2", b"denied")
        assert not arrives("10.32.0.255", b"denied")


def test_the_kernel_counts_denied_packets_once_a_flow_is_forgotten(lab: Lab) -> None:
    node, address = lab.container("node"), IPv4Address("10.32.0.2")
    node.ip(f"address add {address}/32 dev lo", "link set lo up")
    tables = node.inside(lambda: PolicyTables("tulle", probe_kernel()))

    def isolate(pod: int) -> None:
        tables.write(
            Ruleset(isolated={"Egress": frozenset([pod]), "Ingress": frozenset()}, namespaces={pod: "shop"})
        )

    with closing(tables), node.socket() as client, node.socket() as server:
        isolate(int(address) + 1)
        server.bind(("", 9000))
        client.connect((str(address), 9000))
        for _ in range(2):  # an established flow continues when its pod is isolated
            client.send(b"x")
            server.sendto(*server.recvfrom(1))
            assert client.recv(1) == b"x"
            isolate(int(address))
        node.inside(lambda: forget_addresses([address]))
        for _ in range(5):
            client.send(b"x")
        wait_until(lambda: tables.denied_packets() == {("shop", "Egress"): 5})
        wait_until(lambda: [(flow.port, flow.packets) for flow in node.inside(read_flows)] == [(9000, 5)])
        node.inside(lambda: tables.write(Ruleset()))
        assert tables.denied_packets() == {("shop", "Egress"): 5}, "a Job may end between two scrapes"
        isolate(int(address))
    ruleset = node.run("nft", "list", "ruleset").stdout
    node.nft(f"flush ruleset\n{ruleset}")  # as tools do that save and restore the firewall


def test_denied_flows_outlast_the_last_isolated_pod_and_the_daemon(lab: Lab) -> None:
    node, address = lab.container("node"), IPv4Address("10.32.0.2")
    node.ip(f"address add {address}/32 dev lo", "link set lo up")
    isolating = Ruleset(isolated={"Egress": frozenset([int(address)]), "Ingress": frozenset()})

    def start_daemon(*rulesets: Ruleset) -> None:
        with closing(PolicyTables("tulle", probe_kernel())) as tables:
            for ruleset in rulesets:
                tables.write(ruleset)

    def send(count: int) -> None:
        with node.socket() as client:
            for _ in range(count):
                client.sendto(b"x", (str(address), 9000))

    def flows() -> list[tuple[int, int]]:
        return [(flow.port, flow.packets) for flow in node.inside(read_flows)]

    node.inside(lambda: start_daemon(isolating, Ruleset()))
    assert node.run("nft", "list", "tables").stdout == ""
    node.inside(lambda: start_daemon(isolating))
    send(3)
    wait_until(lambda: flows() == [(9000, 3)] and node.inside(read_flows)[0].age > 0.5)
    node.inside(lambda: start_daemon(isolating, Ruleset()))
    assert "hook" not in node.run("nft", "list", "ruleset").stdout
    node.inside(lambda: start_daemon(Ruleset(), isolating))
    assert flows() == [(9000, 3)]
    assert node.inside(read_flows)[0].age > 0.5
    send(2)
    wait_until(lambda: flows() == [(9000, 5)])


def test_policies_hold_if_the_kernel_refuses_the_copied_flows(
    lab: Lab, monkeypatch: pytest.MonkeyPatch
) -> None:
    node = lab.container("node")
    inet, missing_set = nfnetlink.FAMILIES["inet"], nfnetlink.named_set("tulle-pods", "missing")
    members = [nfnetlink.element(bytes(4))]
    refused = list(nfnetlink.change_elements(nfnetlink.NEWSETELEM, inet, missing_set, members))
    monkeypatch.setattr(pods_denied, "copy_flows", lambda _kernel: refused)
    with closing(node.inside(lambda: PolicyTables("tulle", probe_kernel()))) as tables:
        tables.write(Ruleset(isolated={"Egress": frozenset([1]), "Ingress": frozenset()}))
        assert "hook forward" in node.run("nft", "list", "ruleset").stdout
        tables.write(Ruleset())
        assert "hook" not in node.run("nft", "list", "ruleset").stdout
