"""The policy compiler agrees with an independent model, whatever the order of changes."""

import itertools
from ipaddress import IPv4Address, IPv4Network, ip_address
from random import Random

import msgspec
import pytest

from testlib import policy_model as model
from testlib.policy_model import Json
from testlib.problem_codes import provoked
from tulle.host.firewall.default_gateway import Gateway
from tulle.host.firewall.pods import reserved_subnets
from tulle.networks.ipv6 import with_prefix
from tulle.problems import Code
from tulle.resources.kubernetes import NetworkPolicy, Object, Pod
from tulle.resources.network_policy.compiler import PolicyCompiler
from tulle.resources.network_policy.pod_index import Sandbox
from tulle.resources.network_policy.ruleset import Ruleset

NODES = ("n1", "n2")
PROTOCOLS = ("TCP", "SCTP")
ADDRESSES = [IPv4Address("10.32.0.1") + number for number in range(5)]
OUTSIDE = ["192.0.2.1", "2001:db8::1"]
WEB, CLIENT = ADDRESSES[:2]


def pod_json(
    name: str, address: IPv4Address, node: str, labels: Json, namespace: str = "x", **spec: object
) -> Json:
    return {
        "metadata": {"name": name, "namespace": namespace, "uid": name, "labels": labels},
        "spec": {"nodeName": node, "containers": [], **spec},
        "status": {"podIPs": [{"ip": str(address)}, {"ip": str(with_prefix(address))}]},
    }


class World:
    """Objects, and a compiler on each node that gets all changes."""

    def __init__(self, rng: Random) -> None:
        self.rng, self.compilers = rng, {node: PolicyCompiler(node) for node in NODES}
        self.pods: dict[IPv4Address, Json] = {}
        self.policies: dict[str, Json] = {}
        self.namespaces: dict[str, dict[str, str]] = {}
        self.addresses = [
            *map(str, ADDRESSES),
            *(str(with_prefix(address)) for address in ADDRESSES),
            *OUTSIDE,
        ]
        self._names = itertools.count()

    def change_namespace(self, name: str = "") -> None:
        name = name or self.rng.choice(model.NAMESPACES)
        self.namespaces[name] = labels = model.random_labels(self.rng)
        for compiler in self.compilers.values():
            compiler.set_namespace(name, msgspec.convert({"metadata": {"labels": labels}}, Object))

    def change_pod(self) -> None:
        """Creates, relabels or deletes one."""
        rng = self.rng
        address = rng.choice(ADDRESSES)
        if (pod := self.pods.get(address)) is None:
            containers = [{"ports": model.random_container_ports(rng, PROTOCOLS)}]
            name, namespace = f"pod{next(self._names)}", rng.choice(model.NAMESPACES)
            pod = self.pods[address] = pod_json(
                name, address, rng.choice(NODES), {}, namespace, containers=containers
            )
        elif rng.random() < 0.3:
            del self.pods[address]
        pod["metadata"]["labels"] = model.random_labels(rng)
        for node, compiler in self.compilers.items():
            compiler.set_pod(_key(pod), msgspec.convert(pod, Pod) if address in self.pods else None)
            local = {at: found for at, found in self.pods.items() if found["spec"]["nodeName"] == node}
            compiler.set_sandboxes({int(at): Sandbox(_key(found)) for at, found in local.items()})

    def change_policy(self) -> None:
        policy = model.random_policy(self.rng, f"p{self.rng.randrange(2)}", self.addresses, PROTOCOLS)
        key = _key(policy)
        self.policies[key] = policy
        if self.rng.random() < 0.2:
            del self.policies[key]
        for compiler in self.compilers.values():
            compiler.set_policy(key, msgspec.convert(policy, NetworkPolicy) if key in self.policies else None)


def _key(found: Json) -> str:
    return "{namespace}/{name}".format(**found["metadata"])


@pytest.mark.parametrize("seed", range(5))
def test_generated_policies_do_what_the_model_says(seed: int) -> None:
    rng = Random(seed)
    world, outcomes = World(rng), set()
    for name in model.NAMESPACES:
        world.change_namespace(name)
    for _ in range(60):
        for _ in range(rng.randint(1, 3)):
            rng.choice([world.change_pod, world.change_pod, world.change_policy, world.change_namespace])()
        rulesets = [compiler.ruleset() for compiler in world.compilers.values()]
        objects = list(world.policies.values()), world.namespaces, list(world.pods.values())
        for _ in range(30):
            is_ipv6 = rng.random() < 0.5
            ends = rng.sample([address for address in world.addresses if (":" in address) == is_ipv6], 2)
            protocol, port = rng.choice([*PROTOCOLS, "ICMP"]), rng.choice(model.PORTS)
            expected = model.is_allowed(*objects, *ends, protocol, port)
            found = all(
                ruleset.verdict(direction, *map(ip_address, ends), protocol.lower(), port).allowed
                for ruleset in rulesets
                for direction in ("Egress", "Ingress")
            )
            assert found == expected, (ends, protocol, port, objects)
            outcomes.add(found)
    assert outcomes == {True, False}


def protected_web(*peers: Json) -> PolicyCompiler:
    """The node of the pod web, which accepts these peers."""
    compiler = PolicyCompiler("n1")
    compiler.set_pod("x/web", msgspec.convert(pod_json("web", WEB, "n1", {"app": "web"}), Pod))
    compiler.set_sandboxes({int(WEB): Sandbox("x/web", "veth1")})
    spec = {
        "podSelector": {"matchLabels": {"app": "web"}},
        "policyTypes": ["Ingress"],
        "ingress": [{"from": peers}],
    }
    policy = {"metadata": {"name": "p", "namespace": "x"}, "spec": spec}
    compiler.set_policy("x/p", msgspec.convert(policy, NetworkPolicy))
    return compiler


def accepts_client(ruleset: Ruleset) -> bool:
    return ruleset.verdict("Ingress", CLIENT, WEB, "tcp", 80).allowed


FRIENDS = {"podSelector": {"matchLabels": {"app": "friend"}}}
FRIEND = pod_json("friend", CLIENT, "n2", {"app": "friend"})


def test_the_rights_of_a_pod_do_not_pass_to_the_next_holder_of_its_address() -> None:
    compiler = protected_web(FRIENDS)
    compiler.set_pod("x/friend", msgspec.convert(FRIEND, Pod))
    assert accepts_client(compiler.ruleset())
    compiler.set_pod("x/other", msgspec.convert(pod_json("other", CLIENT, "n2", {}), Pod))
    assert not accepts_client(compiler.ruleset())
    compiler.set_pod("x/other", None)
    assert accepts_client(compiler.ruleset())
    exited = FRIEND | {"status": FRIEND["status"] | {"phase": "Succeeded"}}
    compiler.set_pod("x/friend", msgspec.convert(exited, Pod))
    assert not accepts_client(compiler.ruleset())


def test_a_deleted_pod_keeps_its_policies_while_its_sandbox_exists() -> None:
    compiler = protected_web(FRIENDS)
    isolated = compiler.ruleset()
    assert isolated.isolated_veths == {"Egress": set(), "Ingress": {"veth1"}}
    compiler.set_pod("x/web", None)
    assert compiler.ruleset() == isolated
    namesake = pod_json("web", CLIENT, "n1", {})
    namesake["metadata"]["uid"] = "another"
    compiler.set_pod("x/web", msgspec.convert(namesake, Pod))
    assert compiler.ruleset() == isolated
    compiler.set_sandboxes({})
    assert compiler.ruleset() == Ruleset()


def test_a_sandbox_without_a_pod_is_isolated_and_reported() -> None:
    compiler = PolicyCompiler("n1")
    compiler.set_sandboxes({int(WEB): Sandbox("x/web")})
    assert not accepts_client(compiler.ruleset())
    problem = provoked(Code.KUBE_POD_UNKNOWN, compiler.problems())
    assert "x/web" in problem
    assert "`crictl rmp --force ID`; `crictl pods` lists the IDs" in problem
    compiler.set_sandboxes({})
    assert not compiler.problems()


@pytest.mark.parametrize(
    "peer", [{"futureSelector": {}}, {"ipBlock": {"cidr": "10.0.0.0/8", "except": ["010.0.0.0/9"]}}]
)
def test_a_peer_that_is_not_understood_allows_nothing_and_is_reported(peer: Json) -> None:
    compiler = protected_web(peer)
    compiler.set_pod("x/friend", msgspec.convert(FRIEND, Pod))
    assert not accepts_client(compiler.ruleset())
    assert "the NetworkPolicy x/p" in provoked(Code.KUBE_POLICY_INVALID, compiler.problems())


INTERNET = [{"cidr": "0.0.0.0/0", "except": ["10.0.0.0/24"]}, {"cidr": "::/0"}]
OF_TULLE = {
    "169.254.53.53",
    "fd74:756c:6c65::53",
    "10.32.0.9",
    "fd74:756c:6c65::10.32.0.9",
    "10.47.255.255",
    "255.255.255.255",
    "fe80::1",
    "ff02::1",
    "240.1.2.3",  # inside WireGuard
}
SECONDARY = {"203.0.113.1", "2001:db8::1", "169.254.20.10", "172.17.0.1"}


@pytest.mark.parametrize("port", [53, 10250])
@pytest.mark.parametrize(
    ("blocks", "expected"),
    [
        (INTERNET, SECONDARY),
        ([*INTERNET, {"cidr": "10.0.0.1/32"}], SECONDARY | OF_TULLE),
        ([{"cidr": "203.0.113.0/24"}], {"203.0.113.1"}),
        ([{"cidr": "169.254.0.0/16"}], {"169.254.20.10"}),
        ([{"cidr": "10.0.0.0/24"}], set()),
        ([], SECONDARY | OF_TULLE),
    ],
)
def test_only_the_addresses_that_tulle_adds_to_a_node_need_its_internal_ip(
    blocks: list[Json], expected: set[str], port: int
) -> None:
    gateway = Gateway("tulle", "02:00:00:00:00:01", IPv4Address("169.254.53.53"), IPv4Network("10.32.0.0/12"))
    compiler = PolicyCompiler("n1", reserved_subnets(gateway))
    compiler.set_pod("x/web", msgspec.convert(pod_json("web", WEB, "n1", {}), Pod))
    compiler.set_sandboxes({int(WEB): Sandbox("x/web")})
    egress = [{"to": [{"ipBlock": block} for block in blocks]}]
    spec = {"podSelector": {}, "policyTypes": ["Egress"], "egress": egress}
    policy = {"metadata": {"name": "p", "namespace": "x"}, "spec": spec}
    compiler.set_policy("x/p", msgspec.convert(policy, NetworkPolicy))
    compiler.set_nodes({}, (IPv4Address("10.0.0.1"),))
    ruleset = compiler.ruleset()
    allowed = {
        address
        for address in SECONDARY | OF_TULLE
        if ruleset.verdict("Egress", WEB, ip_address(address), "udp", port, to_own_node=True).allowed
    }
    assert allowed == expected


def test_a_pod_changes_only_the_sets_that_select_it() -> None:
    compiler = protected_web(FRIENDS)
    before = compiler.ruleset()
    compiler.set_pod("x/friend", msgspec.convert(FRIEND, Pod))
    after = compiler.ruleset()
    assert after.policies == before.policies
    assert [members for name, members in after.pod_sets.items() if members is not before.pod_sets[name]] == [
        {int(CLIENT)}
    ]
