"""The fields of Kubernetes objects that tulle reads, as the API server sends them in JSON.

All other fields are skipped while decoding. So two versions of a pod are equal unless something has changed
that matters to the network.
"""

from collections.abc import Mapping
from typing import Literal

from msgspec import Struct, field

Direction = Literal["Ingress", "Egress"]


class _Fields(Struct, rename="camel", frozen=True, gc=False):
    pass


class Annotations(_Fields, frozen=True):
    """The annotations that tulle reads, on objects of any kind.

    ``mirror``: the UID that kubelet uses for a static pod. ``peer_address``: where other nodes reach a node.
    ``weave_peers``: Weave Net's list of its nodes.
    """

    mirror: str = field(name="kubernetes.io/config.mirror", default="")
    peer_address: str = field(name="tulle/peer-address", default="")
    weave_peers: str = field(name="kube-peers.weave.works/peers", default="")
    ingress_bandwidth: str = field(name="kubernetes.io/ingress-bandwidth", default="")
    egress_bandwidth: str = field(name="kubernetes.io/egress-bandwidth", default="")


class Metadata(_Fields, frozen=True):
    name: str = ""
    namespace: str = ""
    uid: str = ""
    labels: dict[str, str] = {}
    annotations: Annotations = Annotations()


class Object(_Fields, frozen=True, kw_only=True):
    """Any object, for example a Namespace."""

    metadata: Metadata = field(default_factory=Metadata)

    @property
    def key(self) -> str:
        """``namespace/name``, or the name of an object without a namespace."""
        return f"{self.metadata.namespace}/{self.metadata.name}".removeprefix("/")


class VersionedMetadata(Metadata, frozen=True):
    resource_version: str = ""


class KeyValues(Object, frozen=True, kw_only=True):
    """A ConfigMap or a Secret. The values of a Secret are in Base64."""

    metadata: VersionedMetadata = field(default_factory=VersionedMetadata)
    data: dict[str, str] = {}


class Requirement(_Fields, frozen=True):
    key: str
    operator: str
    values: tuple[str, ...] = ()

    def matches(self, labels: Mapping[str, str]) -> bool:
        """An unknown operator matches nothing."""
        match self.operator:
            case "In":
                return labels.get(self.key) in self.values
            case "NotIn":
                return labels.get(self.key) not in self.values
            case "Exists":
                return self.key in labels
            case "DoesNotExist":
                return self.key not in labels
        return False


class LabelSelector(_Fields, frozen=True):
    """An empty selector matches everything."""

    match_labels: dict[str, str] = {}
    match_expressions: tuple[Requirement, ...] = ()

    def matches(self, labels: Mapping[str, str]) -> bool:
        if not self.match_labels.items() <= labels.items():
            return False
        return all(requirement.matches(labels) for requirement in self.match_expressions)


class IpBlock(_Fields, frozen=True):
    cidr: str
    excluded: tuple[str, ...] = field(name="except", default=())


class PolicyPeer(_Fields, frozen=True):
    pod_selector: LabelSelector | None = None
    namespace_selector: LabelSelector | None = None
    ip_block: IpBlock | None = None


class PolicyPort(_Fields, frozen=True):
    """``port`` is a number, a name, or 0 for all ports."""

    protocol: str = "TCP"
    port: int | str = 0
    end_port: int = 0


class PolicyRule(_Fields, frozen=True):
    ports: tuple[PolicyPort, ...] = ()
    sources: tuple[PolicyPeer, ...] = field(name="from", default=())
    destinations: tuple[PolicyPeer, ...] = field(name="to", default=())


class PolicySpec(_Fields, frozen=True):
    """The API server fills in ``policy_types``."""

    pod_selector: LabelSelector = field(default_factory=LabelSelector)
    policy_types: tuple[str, ...] = ()
    ingress: tuple[PolicyRule, ...] = ()
    egress: tuple[PolicyRule, ...] = ()


class NetworkPolicy(Object, frozen=True):
    spec: PolicySpec = field(default_factory=PolicySpec)


class ContainerPort(_Fields, frozen=True):
    container_port: int
    name: str = ""
    protocol: str = "TCP"


class PodContainer(_Fields, frozen=True):
    """An init container with the ``restart_policy`` "Always" is a sidecar."""

    ports: tuple[ContainerPort, ...] = ()
    restart_policy: str = ""


class PodSpec(_Fields, frozen=True):
    node_name: str = ""
    host_network: bool = False
    containers: tuple[PodContainer, ...] = ()
    init_containers: tuple[PodContainer, ...] = ()


class PodIp(_Fields, frozen=True):
    ip: str


class PodStatus(_Fields, frozen=True):
    phase: str = ""
    addresses: tuple[PodIp, ...] = field(name="podIPs", default=())


class Pod(Object, frozen=True):
    spec: PodSpec = PodSpec()
    status: PodStatus = PodStatus()

    @property
    def runtime_uid(self) -> str:
        """The UID that the container runtime passes to the CNI plugin."""
        return self.metadata.annotations.mirror or self.metadata.uid

    @property
    def addresses(self) -> tuple[str, ...]:
        """The pod's addresses on the pod network.

        Empty after the pod has exited: its status still lists the addresses, but they are free.
        """
        if self.spec.host_network or self.status.phase in ("Succeeded", "Failed"):
            return ()
        return tuple(address.ip for address in self.status.addresses)

    @property
    def waits_for_network(self) -> bool:
        return self.status.phase == "Pending" and not self.spec.host_network and not self.status.addresses

    @property
    def has_bandwidth_limit(self) -> bool:
        annotations = self.metadata.annotations
        return not self.spec.host_network and bool(
            annotations.ingress_bandwidth or annotations.egress_bandwidth
        )

    def ports_named(self, name: str, protocol: str) -> list[int]:
        sidecars = (init for init in self.spec.init_containers if init.restart_policy == "Always")
        ports = (port for container in (*self.spec.containers, *sidecars) for port in container.ports)
        return [port.container_port for port in ports if port.name == name and port.protocol == protocol]


class ContainerCommand(_Fields, frozen=True):
    command: tuple[str, ...] = ()
    args: tuple[str, ...] = ()


class CommandsSpec(_Fields, frozen=True):
    containers: tuple[ContainerCommand, ...] = ()


class PodCommands(Object, frozen=True):
    """A pod with its command lines, which are too large to keep for every ``Pod``."""

    spec: CommandsSpec = CommandsSpec()


class ServiceCidrSpec(_Fields, frozen=True):
    cidrs: tuple[str, ...] = ()


class ServiceCidr(Object, frozen=True):
    spec: ServiceCidrSpec = ServiceCidrSpec()


class EndpointPort(_Fields, frozen=True):
    port: int = 0


class SliceEndpoint(_Fields, frozen=True):
    addresses: tuple[str, ...] = ()


class EndpointSlice(Object, frozen=True):
    endpoints: tuple[SliceEndpoint, ...] | None = None
    ports: tuple[EndpointPort, ...] | None = None


class NodeAddress(_Fields, frozen=True):
    type: str
    address: str


class NodeCondition(_Fields, frozen=True):
    type: str
    status: str


class NodeStatus(_Fields, frozen=True):
    addresses: tuple[NodeAddress, ...] = ()
    conditions: tuple[NodeCondition, ...] = ()


class NodeSpec(_Fields, frozen=True):
    pod_cidrs: tuple[str, ...] = field(name="podCIDRs", default=())


class Node(Object, frozen=True):
    spec: NodeSpec = NodeSpec()
    status: NodeStatus = NodeStatus()

    @property
    def runs_linux(self) -> bool:
        return self.metadata.labels.get("kubernetes.io/os", "linux") == "linux"

    @property
    def internal_ips(self) -> list[str]:
        return [entry.address for entry in self.status.addresses if entry.type == "InternalIP"]

    @property
    def external_ips(self) -> list[str]:
        return [entry.address for entry in self.status.addresses if entry.type == "ExternalIP"]

    @property
    def peer_address(self) -> str:
        """Where other nodes connect to this node; "" if it has no address yet, or cannot run tulle."""
        if not self.runs_linux:
            return ""
        if self.metadata.annotations.peer_address:
            return self.metadata.annotations.peer_address
        address = next(iter(self.internal_ips + self.external_ips), "")
        return f"[{address}]" if ":" in address else address
