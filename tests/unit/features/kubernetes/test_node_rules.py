"""Whose addresses are reclaimed, which address a pod gets, and what other hosts load."""

import itertools
import subprocess
import sys

import msgspec
import pytest

from testlib.problem_codes import provoked
from tulle.config.options import FlagError, parse_options
from tulle.features.kubernetes.nodes import departed_peers, may_bootstrap, peer_addresses
from tulle.features.kubernetes.pod_addresses import next_address
from tulle.features.kubernetes.registry import Registration, claim_entry, peer_entry
from tulle.ipam.ring import Range
from tulle.mesh.peername import PeerName
from tulle.problems import Code
from tulle.resources.kubernetes import KeyValues, Node


def test_only_silent_peers_of_deleted_or_replaced_nodes_have_departed() -> None:
    announced = {
        1: "up",
        2: "unreachable",
        3: "deleted",
        4: "replaced",
        5: "replaced",
        6: "deleted but running",
    }
    assert departed_peers(announced, {1, 5, 6, 7}, {"up", "unreachable", "replaced"}) == {3, 4}


@pytest.mark.parametrize(
    ("uid", "announced_as", "has_ended"),
    [
        pytest.param("first", "n1", False, id="unchanged"),
        pytest.param("first", None, False, id="manifest applied again"),
        pytest.param("second", "n1", False, id="Node deleted by mistake"),
        pytest.param("second", None, True, id="reclaimed, or another cluster"),
        pytest.param("second", "original", True, id="cloned disk"),
    ],
)
def test_state_is_discarded_only_if_it_belongs_to_a_former_node(
    uid: str, announced_as: str | None, has_ended: bool
) -> None:
    peer, node = PeerName(7), msgspec.convert({"metadata": {"name": "n1", "uid": uid}}, Node)
    registry = KeyValues(data={peer_entry(peer): announced_as} if announced_as else {})
    assert Registration(peer, "first").has_ended(node, registry) == has_ended


def test_state_is_discarded_once_another_node_reclaims_its_addresses() -> None:
    peer, node = PeerName(7), msgspec.convert({"metadata": {"name": "n1", "uid": "second"}}, Node)
    registry = KeyValues(data={peer_entry(peer): "n1", claim_entry(peer): "n2"})
    assert Registration(peer, "first").has_ended(node, registry)


def test_only_one_node_starts_alone_while_nodes_have_no_addresses() -> None:
    nodes = [msgspec.convert({"metadata": {"name": name}}, Node) for name in ("n2", "n1", "n3")]
    assert [node.key for node in nodes if may_bootstrap(nodes, node.key)] == ["n1"]
    status = {"addresses": [{"type": "InternalIP", "address": "192.0.2.4"}]}
    nodes.append(msgspec.convert({"metadata": {"name": "n4"}, "status": status}, Node))
    assert may_bootstrap(nodes, "n2")


def test_the_peers_are_the_other_linux_nodes() -> None:
    def node(name: str, address: str, **metadata: object) -> Node:
        status = {
            "addresses": [{"type": "Hostname", "address": name}, {"type": "InternalIP", "address": address}]
        }
        return msgspec.convert({"metadata": {"name": name, **metadata}, "status": status}, Node)

    nodes = [
        node("own", "192.0.2.1"),
        node("ipv6", "2001:db8::2"),
        node("windows", "192.0.2.3", labels={"kubernetes.io/os": "windows"}),
        node("far", "10.0.0.4", annotations={"tulle/peer-address": "198.51.100.4:7000"}),
        node("typo", "10.0.0.5", annotations={"tulle/peer-address": "no address"}),
    ]
    addresses, (problem,) = peer_addresses(nodes, "own")
    assert addresses == ["198.51.100.4:7000", "[2001:db8::2]"]
    assert "Node typo" in provoked(Code.KUBE_NODE_ADDRESS, [problem])


@pytest.mark.parametrize(
    ("last", "avoided", "expected"),
    [(0, [], 2), (2, [], 5), (2, [5], 8), (8, [], 2), (99, [2], 5), (4, [2, 5, 8], None)],
)
def test_addresses_rotate_and_skip_those_of_listed_pods(
    last: int, avoided: list[int], expected: int | None
) -> None:
    def first_free(within: Range) -> int | None:
        return next((free for free in (2, 5, 8) if within.start <= free < within.end), None)

    found = next_address(first_free, Range(1, 10), last, avoided.__contains__)
    assert (found and int(found)) == expected


@pytest.mark.parametrize("usable", [2, 5, 8])
def test_the_only_usable_address_is_found_whenever_it_was_released(usable: int) -> None:
    for released in itertools.permutations((2, 5, 8)):

        def released_first(within: Range, released: tuple[int, ...] = released) -> int | None:
            return next((free for free in released if within.start <= free < within.end), None)

        found = next_address(released_first, Range(1, 10), 0, lambda address: address != usable)
        assert (found and int(found)) == usable, released


@pytest.mark.parametrize("flags", [{"password": "x"}, {"no_dns": True}, {"cni": "0"}, {"ipalloc_range": ""}])
def test_options_that_contradict_kubernetes_are_refused(flags: dict[str, str | bool]) -> None:
    with pytest.raises(FlagError, match="--kubernetes"):
        parse_options({"kubernetes": True, **flags})


@pytest.mark.slow
def test_other_hosts_import_nothing_of_the_feature() -> None:
    code = "import sys, tulle.daemon.startup; print(*sys.modules)"
    modules = subprocess.check_output([sys.executable, "-c", code], text=True).split()
    modules.remove("tulle.kubernetes_remedies")  # a few strings for the messages of the core
    for_cleanup = ["tulle.host.firewall.kubernetes", "tulle.host.firewall.kubernetes.node_routes"]
    assert [name for name in modules if "kubernetes" in name or "network_policy" in name] == for_cleanup
