"""A new pod waits for its policies, and its error says why. The clock is virtual."""

import asyncio
from collections.abc import Callable, Iterator
from ipaddress import IPv4Network
from typing import Any
from unittest.mock import Mock

import pytest
from virtual_clock import VirtualLoop

from features.kubernetes.fake_api import FakeApi
from testlib.stand_ins import UNUSED, returning
from tulle.core.requests import ConnectRequest
from tulle.errors import UserError
from tulle.features.kubernetes import policies as module
from tulle.features.kubernetes.peer_addresses import PeerAddresses
from tulle.features.kubernetes.pods import MAX_WAIT, Pods
from tulle.features.kubernetes.policies import Policies
from tulle.host.firewall.kubernetes.pods_policy import KernelSupport
from tulle.host.netlink import conntrack
from tulle.resources.kubernetes import Metadata, NetworkPolicy, Object, Pod, PodSpec, PolicySpec

PODS, POLICIES = "/api/v1/pods", "/apis/networking.k8s.io/v1/networkpolicies"
POD = Pod(metadata=Metadata(name="db", namespace="shop"), spec=PodSpec(node_name="n1"))


def deny_all(namespace: str) -> NetworkPolicy:
    metadata = Metadata(name="deny", namespace=namespace)
    return NetworkPolicy(metadata=metadata, spec=PolicySpec(policy_types=("Ingress",)))


class Node:
    """The node n1, whose watches are current. ``can_list``: whether a new list cures a lagging watch."""

    def __init__(self, runner: asyncio.Runner) -> None:
        self._runner, self.lists, self.can_list = runner, 0, False
        self.api: Any = FakeApi()
        self.api.put("/api/v1/namespaces", Object(metadata=Metadata(name="shop")))
        self._policies = Policies(self.api, "n1", dict, "tulle", KernelSupport(), ())
        self._policies.set_peers(PeerAddresses())
        core = Mock(records=[])
        core.addresses.allocator.config.default_subnet = subnet = IPv4Network("10.32.0.0/24")
        core.addresses.allocator.owned.first_free = lambda within: within.start
        self._pods = Pods(core, self._policies, lambda: True, lambda: False, self._list_again, lambda: subnet)
        self._pods.node_has_address = True
        parts = (*self._policies.watches, self._policies.check)
        self._tasks = [runner.get_loop().create_task(part.run()) for part in parts]
        self.advance(1)

    def _list_again(self) -> None:
        self.lists += 1
        for watch in self._policies.watches if self.can_list else ():
            watch.list_again()

    def advance(self, seconds: float) -> None:
        self._runner.run(asyncio.sleep(seconds))

    def start_pod(self) -> asyncio.Task[Any]:
        """The result is whether the pod was isolated when it was connected."""

        async def attach(request: ConnectRequest) -> Any:
            assert self._policies.ruleset is not None
            return any(self._policies.ruleset.isolated.values())

        self.api.put(PODS, POD)
        return self._runner.get_loop().create_task(
            self._pods.connect(ConnectRequest(UNUSED, pod=POD.key), attach)
        )


@pytest.fixture
def node(monkeypatch: pytest.MonkeyPatch) -> Iterator[Node]:
    async def without_thread(function: Callable[..., object], *arguments: object) -> object:
        return function(*arguments)

    monkeypatch.setattr(asyncio, "to_thread", without_thread)
    monkeypatch.setattr(module, "PolicyTables", Mock())
    monkeypatch.setattr(conntrack, "forget_addresses", returning(None))
    with asyncio.Runner(loop_factory=VirtualLoop) as runner:
        yield Node(runner)


def test_a_pod_starts_only_when_a_lagging_watch_has_sent_its_policy(node: Node) -> None:
    node.api.lag(POLICIES)
    node.api.put(POLICIES, deny_all("shop"))
    starting = node.start_pod()
    node.advance(MAX_WAIT / 2)
    assert not starting.done()
    node.api.lag()
    node.advance(2)
    assert starting.result() is True


def test_a_pod_does_not_wait_for_the_policies_of_other_namespaces(node: Node) -> None:
    node.api.lag(POLICIES)
    node.api.put(POLICIES, deny_all("other"))
    starting = node.start_pod()
    node.advance(1)
    assert starting.result() is False


@pytest.mark.parametrize(
    ("path", "missing"), [(POLICIES, "the newest network policies"), (PODS, "the pod shop/db")]
)
def test_the_error_explains_a_lagging_watch_which_the_status_does_not_show(
    node: Node, path: str, missing: str
) -> None:
    node.api.lag(path)
    node.api.put(POLICIES, deny_all("shop"))
    starting = node.start_pod()
    node.advance(MAX_WAIT + 1)
    with pytest.raises(UserError, match=f"has not sent {missing}.*check the API server") as raised:
        starting.result()
    assert "tulle status" not in str(raised.value)


@pytest.mark.parametrize("path", [POLICIES, PODS])
def test_a_watch_that_the_server_contradicts_lists_again(node: Node, path: str) -> None:
    node.can_list = True
    node.api.lag(path)
    node.api.put(POLICIES, deny_all("shop"))
    starting = node.start_pod()
    node.advance(MAX_WAIT / 2)
    assert (starting.result(), node.lists) == (True, 1)


def test_a_pod_that_the_server_does_not_have_causes_no_list(node: Node) -> None:
    starting = node.start_pod()
    node.api.delete(PODS, POD.key)
    node.advance(MAX_WAIT + 1)
    assert isinstance(starting.exception(), UserError)
    assert node.lists == 0


def test_the_error_points_to_the_status_if_a_watch_has_failed(node: Node) -> None:
    node.api.fail_watches("the API server is unreachable")
    starting = node.start_pod()
    node.advance(MAX_WAIT + 1)
    with pytest.raises(UserError, match="`tulle status` on this node says why"):
        starting.result()
