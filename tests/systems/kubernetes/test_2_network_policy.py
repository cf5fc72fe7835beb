"""NetworkPolicy on the real cluster."""

import itertools
import socket
import struct
from random import Random

import pytest
from scene import NODE_PORT, PORT, Scene, named

from lab import wait_until
from lab.echo import TCP, UDP, answered, is_open, listen, serve
from lab.kubernetes import Pod
from testlib import policy_model as model

core = pytest.mark.core
KINDS = {"TCP": TCP, "UDP": UDP}
GROUP = "239.1.2.3"


@pytest.fixture(scope="module")
def pods(scene: Scene) -> list[Pod]:
    """Six pods in two namespaces, with random named ports."""
    cluster, rng, made = scene.cluster, Random(1), []
    for namespace in model.NAMESPACES:
        cluster.api("POST", "/api/v1/namespaces", {"metadata": {"name": namespace}})
        account = f"/api/v1/namespaces/{namespace}/serviceaccounts/default"
        wait_until(lambda account=account: cluster.api("GET", account), interval=0.5)
        for number in range(3):
            container = {"ports": model.random_container_ports(rng, list(KINDS))}
            made.append(cluster.pod(f"p{number}", cluster.nodes[len(made) % 2], None, namespace, container))
    cluster.wait_running(*made)
    for pod, port in itertools.product(made, model.PORTS):
        serve(scene.cleanup, pod, port)
    return made


@pytest.mark.parametrize("seed", [pytest.param(seed, marks=[core] if seed < 4 else []) for seed in range(20)])
def test_generated_policies_do_what_the_model_says(scene: Scene, pods: list[Pod], seed: int) -> None:
    """Each round creates policies, and then changes the labels of pods and namespaces under them."""
    api, rng = scene.cluster.api, Random(seed)
    addresses = [address for pod in pods for address in pod.addresses.values()]
    policies = [model.random_policy(rng, f"p{number}", addresses, list(KINDS)) for number in range(4)]
    paths = [
        f"/apis/networking.k8s.io/v1/namespaces/{policy['metadata']['namespace']}/networkpolicies"
        for policy in policies
    ]
    for path, policy in zip(paths, policies, strict=True):
        api("POST", path, policy)

    def relabel(url: str) -> model.Json:
        return api(
            "PATCH", url, {"metadata": {"labels": {"app": None, "tier": None, **model.random_labels(rng)}}}
        )

    objects = [relabel(pod.url) for pod in pods]
    namespaces = {
        name: relabel(f"/api/v1/namespaces/{name}")["metadata"]["labels"] for name in model.NAMESPACES
    }
    attempts = {
        (client.addresses[version], server.addresses[version], protocol, port): (
            client,
            server.addresses[version],
            port,
            kind,
        )
        for client, server in itertools.permutations(pods, 2)
        for version, (protocol, kind), port in itertools.product((4, 6), KINDS.items(), model.PORTS)
    }
    expected = {case for case in attempts if model.is_allowed(policies, namespaces, objects, *case)}

    def agrees() -> bool:
        found = answered(attempts, 1.5)
        assert found == expected, f"wrongly open: {found - expected}; wrongly closed: {expected - found}"
        return True

    try:
        wait_until(agrees)
    finally:
        for path, policy in zip(paths, policies, strict=True):
            api("DELETE", f"{path}/{policy['metadata']['name']}")


def test_a_post_start_hook_and_the_control_plane_are_admitted(scene: Scene) -> None:
    """kubelet reports the address of a pod only after its hook."""
    cluster, c = scene.cluster, scene.c
    control_plane = {"ipBlock": {"cidr": f"{cluster.first.address}/32"}}
    with scene.policy("early", "c", ingress=[{"from": [named("hooked"), control_plane]}]):
        scene.wait_enforced("early", c.node)
        wait_until(lambda: is_open(cluster.first, c.addresses[4], PORT))
        assert not is_open(scene.b, c.addresses[4], PORT)
        hook = ["sh", "-c", f"until ping -c 1 -W 1 {c.addresses[4]}; do sleep 1; done"]
        lifecycle = {"postStart": {"exec": {"command": hook}}}
        pod = cluster.pod("hooked", cluster.first, container={"lifecycle": lifecycle})
        cluster.wait_running(pod)
        cluster.delete(pod)


@core
def test_policies_see_through_services_and_admit_the_node(scene: Scene) -> None:
    a, b, c, outside = scene.a, scene.b, scene.c, scene.cluster.outside
    attempts = {
        "own node": (c.node, c.addresses[4], PORT, TCP),
        "other node": (a.node, c.addresses[4], PORT, TCP),
        "external client": (outside, c.node.address, scene.node_port("Local"), TCP),
        "a to the Service c": (a, scene.service("c"), 80, TCP),
        "a to the Service b": (a, scene.service("b"), 80, UDP),
        "a to another node": (a, c.node.address, NODE_PORT, TCP),
        "a to its node": (a, a.node.address, NODE_PORT, TCP),
        "b to the Service c": (b, scene.service("c", 6), 80, TCP),
        "b to a": (b, a.addresses[4], PORT, TCP),
    }

    def is_blocked(client: str, server: str, reason: str) -> bool:
        trace = a.node.refuses("trace", f"default/{client}", f"default/{server}:{PORT}").stdout
        assert f"the NetworkPolicy {reason}" in " ".join(trace.split())
        return True

    serve(scene.cleanup, a.node, NODE_PORT, str(a.node.address))
    wait_until(lambda: answered(attempts) == attempts.keys())
    sources = [named("a"), {"ipBlock": {"cidr": f"{outside.address}/32"}}]
    with (
        scene.policy("in", "c", ingress=[{"from": sources}]),
        scene.policy("out", "a", policyTypes=["Egress"], egress=[{"to": [named("c")]}]),
    ):
        wait_until(
            lambda: answered(attempts) == {"own node", "external client", "a to the Service c", "b to a"}
        )
        wait_until(lambda: is_blocked("a", "b", f"default/out blocks port {PORT} to default/b"))
        wait_until(lambda: is_blocked("b", "c", f"default/in blocks port {PORT} from default/b"))
        wait_until(lambda: "default/in allows" in a.node.tulle("trace", "default/a", f"default/c:{PORT}"))
    wait_until(lambda: answered(attempts) == attempts.keys())


@core
def test_a_policy_is_in_force_before_the_first_packet(scene: Scene) -> None:
    """The first process of the pod tries a forbidden connection, and then an allowed one."""
    b, c = scene.b, scene.c
    with listen(b, TCP, 9001) as forbidden, listen(c, TCP, 9001) as allowed:
        script = f"nc {b.addresses[4]} 9001 & sleep 0.5; nc {c.addresses[4]} 9001; sleep inf"
        with scene.policy("first", "eager", policyTypes=["Egress"], egress=[{"to": [named("c")]}]):
            pod = scene.cluster.pod("eager", b.node, container={"command": ["sh", "-c", script]})
            allowed.settimeout(120)
            allowed.accept()[0].close()
            forbidden.setblocking(False)
            with pytest.raises(BlockingIOError):
                forbidden.accept()
            scene.cluster.delete(pod)


@core
def test_isolated_pods_have_no_multicast_or_broadcast(scene: Scene) -> None:
    a, b, c = scene.a, scene.b, scene.c

    def receivers(address: str) -> set[str]:
        with (
            listen(b, UDP, 9999, "0.0.0.0") as near,
            listen(c, UDP, 9999, "0.0.0.0") as far,
            a.socket() as sender,
        ):
            sender.setsockopt(socket.SOL_SOCKET, socket.SO_BROADCAST, 1)
            found = set()
            for pod, receiver in ((b, near), (c, far)):
                membership = socket.inet_aton(GROUP) + socket.inet_aton(pod.addresses[4])
                receiver.setsockopt(socket.IPPROTO_IP, socket.IP_ADD_MEMBERSHIP, membership)
                receiver.settimeout(0.3)
                for _ in range(4):  # other nodes learn of the group a moment later
                    sender.sendto(b"x", (address, 9999))
                    try:
                        receiver.recv(1)
                    except TimeoutError:
                        continue
                    found.add(pod.name)
                    break
            return found

    def only(*names: str) -> None:
        for address in (GROUP, "255.255.255.255"):
            wait_until(
                lambda address=address: receivers(address) == {*names}, what=f"{address} reaches {names}"
            )

    only("b", "c")
    with scene.policy("in", "c", policyTypes=["Ingress"]):
        only("b")
    with scene.policy("out", "a", policyTypes=["Egress"]):
        only()
    only("b", "c")


def sctp_init(port: int) -> bytes:
    """The first packet of an association. kube-proxy drops those that conntrack finds invalid."""
    header, chunk = struct.pack("!HHI", 4000, port, 0), struct.pack("!BBHIIHHI", 1, 0, 20, 7, 65535, 1, 1, 1)
    crc32c = 0xFFFFFFFF
    for byte in header + bytes(4) + chunk:
        crc32c ^= byte
        for _ in range(8):
            crc32c = crc32c >> 1 ^ 0x82F63B78 * (crc32c & 1)
    return header + (crc32c ^ 0xFFFFFFFF).to_bytes(4, "little") + chunk


def test_sctp_ports(scene: Scene) -> None:
    """With raw sockets, because not every kernel has SCTP sockets."""
    a, c = scene.a, scene.c
    with (
        a.socket(kind=socket.SOCK_RAW, protocol=socket.IPPROTO_SCTP) as sender,
        c.socket(kind=socket.SOCK_RAW, protocol=socket.IPPROTO_SCTP) as receiver,
        scene.policy("sctp", "c", ingress=[{"ports": [{"protocol": "SCTP", "port": 5000}]}]),
    ):
        scene.wait_enforced("sctp", c.node)
        assert not is_open(a, c.addresses[4], PORT)
        for port in (5001, 5000):
            sender.sendto(sctp_init(port), (c.addresses[4], 0))
        assert int.from_bytes(receiver.recv(100)[22:24]) == 5000


@core
def test_a_removed_table_returns(scene: Scene) -> None:
    with scene.only_a_reaches_c():
        scene.c.node.nft("delete table inet tulle-pods")
        scene.wait_enforced("only-a", scene.c.node)
        wait_until(scene.policy_holds)


def test_the_switch_leaves_policies_to_another_controller(scene: Scene) -> None:
    with scene.only_a_reaches_c():
        scene.cluster.configure_tulle("TULLE_NO_NETWORK_POLICY=1")
        assert "tulle-pods" not in scene.c.node.run("nft", "list", "tables").stdout
        pod = scene.start("unchecked", scene.a.node)
        wait_until(lambda: is_open(pod, scene.c.addresses[4], PORT))
        scene.cluster.configure_tulle("TULLE_NO_NETWORK_POLICY-")
        assert not is_open(pod, scene.c.addresses[4], PORT)
        scene.cluster.delete(pod)
