"""Watches the API server's endpoints, and reports a firewall that blocks this node's pods from the API
server.

That problem is special to a node that runs the API server. Pods on other nodes connect from their node's
address, which the firewall must allow anyway. But the local pods reach the firewall's input hook with their
own addresses, which it may drop. tulle does not open the firewall for them, because the administrator decides
which of a node's services pods may use.
"""

from collections.abc import Callable

from tulle.features.kubernetes.client import Client, Watch
from tulle.host.firewall.foreign.blocked_traffic import new_connection
from tulle.host.firewall.foreign.foreign_rules import FAMILIES_OF, Field, addresses, single
from tulle.host.firewall.table import Firewall
from tulle.host.netlink.host_addresses import all_addresses
from tulle.mesh.peer_addresses import parse_ip_address
from tulle.networks.ipv6 import subnet_with_prefix
from tulle.problems import Code, Problem
from tulle.resources.kubernetes import EndpointSlice
from tulle.resources.network_policy.ruleset import Address

_PATH = "/apis/discovery.k8s.io/v1/namespaces/default/endpointslices"


class ApiEndpoints:
    """The backends of the Service ``kubernetes``. All methods block, and raise OSError."""

    def __init__(self, client: Client, firewall: Firewall) -> None:
        self._firewall = firewall
        self.changed: Callable[[], None] = lambda: None  # called when the backends have changed
        self.watch = Watch(client, _PATH, EndpointSlice, changed=lambda _: self.changed(), name="kubernetes")

    def local(self) -> tuple[Address, int] | None:
        """The address and port of the API server on this node; None if it runs elsewhere."""
        found = self.watch.only or EndpointSlice()  # empty if the object is missing, or not listed yet
        listed = {parse_ip_address(text) for endpoint in found.endpoints or () for text in endpoint.addresses}
        own = all_addresses() & listed
        return (own.pop(), found.ports[0].port) if own and found.ports else None

    def problems(self) -> list[Problem]:
        """A problem for each input chain of other software that drops connections from pods to
        the local API server."""
        gateway = self._firewall.config.gateway  # this node as default gateway; ``inside`` is the pod range
        if gateway is None or gateway.inside is None or (local := self.local()) is None:
            return []
        address, port = local
        pods = gateway.inside if address.version == 4 else subnet_with_prefix(gateway.inside)
        # The first packet of a pod's connection, as the fields that firewall rules can match.
        packet = new_connection("tcp", port, address.version) | {Field.INCOMING: gateway.bridge}
        packet |= {Field.SOURCE: addresses(pods), Field.DESTINATION: single(int(address))}
        problems = []
        for table in self._firewall.foreign.tables:
            if table.family not in FAMILIES_OF[packet[Field.FAMILY]]:  # it does not see this IP version
                continue
            for base in table.base_chains:
                if base.hook == "input" and table.drops(base, packet):
                    remedy = f"accept TCP port {port} from {pods} on the interface {gateway.bridge} there"
                    if any(chain.startswith("ufw") for chain in table.chains):
                        rule = f"in on {gateway.bridge} from {pods} to any port {port} proto tcp"
                        remedy = f"run `ufw prepend allow {rule}` on this node"  # before any deny rule
                    facts = f"{table.chain_name(base.name)} blocks this node's pods from its API server"
                    problems.append(Problem(Code.KUBE_API_BLOCKED, facts, remedy))
        return problems
