"""Describes the connections that NetworkPolicies have dropped on this node, for ``tulle policy ls``."""

import time
from collections.abc import Callable, Iterable, Iterator, Mapping

from tulle.features.policy.schema import DeniedConnection, DeniedQuery
from tulle.host.firewall.kubernetes.pods_denied import DeniedFlow
from tulle.host.netlink.host_addresses import all_addresses
from tulle.resources.network_policy.ruleset import Address, Ruleset, pod_number

MAX_FORMER_PODS = 4096
_WITH_PORTS = {6: "tcp", 17: "udp", 132: "sctp"}
_ICMP = 1, 58  # the IP protocol numbers of ICMP and ICMPv6


class Denials:
    """Adds the names of pods and policies to the dropped flows, for which the kernel records only addresses.

    ``name_at`` returns the pod or node that has an address now; "" if it is unknown.
    """

    def __init__(self, node: str, name_at: Callable[[Address], str]) -> None:
        self._node, self._name_at = node, name_at
        self._former: dict[int, tuple[str, float]] = {}
        """The pod that last released each address, and when; the oldest entry first. The key is the pod's
        IPv4 address as an integer, to which ``pod_number`` also converts its IPv6 address."""

    def remember(self, released: Mapping[int, str]) -> None:
        """Record which pods have released their addresses. A Job's pod is often gone before a user asks why
        it has failed.
        """
        for address, pod in released.items():
            self._former.pop(address, None)  # so that the entry moves to the end
            self._former[address] = pod, time.monotonic()
        if released:
            for oldest in list(self._former)[:-MAX_FORMER_PODS]:  # all but the newest entries
                del self._former[oldest]

    def describe(
        self, flows: Iterable[DeniedFlow], ruleset: Ruleset, query: DeniedQuery
    ) -> Iterator[DeniedConnection]:
        """The denied connections that match ``query``, the latest first. Flows that the policies allow by now
        are left out. Blocking.
        """
        own_addresses = all_addresses()
        for flow in sorted(flows, key=lambda flow: flow.age):
            ends = flow.source, flow.destination
            former = {end: self._former_pod(end, flow.age) for end in ends}
            source, destination = (former[end] or self._name_at(end) or str(end) for end in ends)
            if not (query.matches(source) or query.matches(destination)):
                continue
            if not any(former.values()):  # the ruleset knows only the current pods
                protocol = _WITH_PORTS.get(flow.protocol, "")
                to_own_node = flow.destination in own_addresses
                if ruleset.verdict(flow.direction, *ends, protocol, flow.port, to_own_node).allowed:
                    continue
            isolated_pod = flow.destination if flow.direction == "Ingress" else flow.source
            isolating = [] if former[isolated_pod] else ruleset.selecting(flow.direction, isolated_pod)
            yield DeniedConnection(
                node=self._node,
                direction=flow.direction.lower(),
                source=source,
                source_address=str(flow.source),
                destination=destination,
                destination_address=str(flow.destination),
                port=_port(flow),
                packets=flow.packets,
                seconds=round(flow.age),
                policies=sorted(policy.key for policy in isolating),
            )

    def _former_pod(self, address: Address, age: float) -> str:
        """The pod that had the address ``age`` seconds ago, if it has released it since; otherwise ""."""
        pod, released_at = self._former.get(pod_number(address), ("", 0.0))
        return pod if time.monotonic() - age <= released_at else ""


def _port(flow: DeniedFlow) -> str:
    if flow.protocol in _WITH_PORTS:
        return f"{flow.port}/{_WITH_PORTS[flow.protocol]}"
    return "icmp" if flow.protocol in _ICMP else f"protocol {flow.protocol}"
