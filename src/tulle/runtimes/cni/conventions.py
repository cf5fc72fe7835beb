"""The optional fields of a CNI call, ``runtimeConfig`` and ``args``, as in CONVENTIONS.md of CNI 1.1.

They ask for things like a fixed address or a bandwidth limit. A runtime passes a field of ``runtimeConfig``
only if the network configuration lists it as a capability. tulle either applies such a field or refuses the
call. It ignores only informational fields, such as ``cgroupPath``.
"""

from typing import Annotated, Any

import msgspec


class RuntimeConfig(msgspec.Struct, rename="camel"):
    """The field ``runtimeConfig``. ``aliases`` should be a list, but Podman 4 passes one per network."""

    ips: list[str] = []
    mac: str = ""
    aliases: list[str] | dict[str, list[str]] = []
    port_mappings: list[Any] = []
    bandwidth: dict[str, Annotated[int, msgspec.Meta(ge=0)]] = {}
    dns: dict[str, list[str]] = {}
    ip_ranges: list[Any] = []
    device: str = msgspec.field(name="deviceID", default="")
    infiniband: str = msgspec.field(name="infinibandGUID", default="")

    def rate(self, direction: str) -> int:
        """The bandwidth limit for "ingress" or "egress" in bits per second; 0 without a limit."""
        return _any_case(self.bandwidth).get(f"{direction}rate", 0)

    def aliases_on(self, network: str) -> list[str]:
        """The aliases for this network. If Podman 4 lists only other networks, the aliases of all of them."""
        if isinstance(self.aliases, list):
            return self.aliases
        return self.aliases.get(network, [alias for names in self.aliases.values() for alias in names])

    def resolver_settings(self) -> dict[str, list[str]]:
        """``dns`` in the form of a plugin's result."""
        given = _any_case(self.dns)
        names = {"servers": "nameservers", "searches": "search", "options": "options"}
        return {in_result: given[name] for name, in_result in names.items() if given.get(name)}

    def refusal(self, limits_bandwidth: bool, lacks_portmap: bool) -> str:
        """The error message for a field that tulle cannot apply; "" if it can apply all fields.

        ``limits_bandwidth``: tulle can apply a bandwidth limit, which it does only on Kubernetes nodes.
        """
        if self.port_mappings and lacks_portmap:
            return "no port can be published without the CNI plugin portmap; install it, as in /opt/cni/bin"
        if (self.rate("ingress") or self.rate("egress")) and not limits_bandwidth:
            return "only Kubernetes pods get a bandwidth limit; give that capability to the plugin bandwidth"
        if self.ip_ranges:
            return "tulle chooses addresses that are free on all hosts; remove the capability ipRanges"
        if self.device or self.infiniband:
            return "a tulle interface is a veth; remove the capabilities deviceID and infinibandGUID"
        return ""


class ConventionalArguments(msgspec.Struct):
    ips: list[str] = []
    mac: str = ""


class Arguments(msgspec.Struct):
    """The field ``args`` of a configuration, which Multus fills from a pod's ``cni-args``."""

    cni: ConventionalArguments = msgspec.field(default_factory=ConventionalArguments)


def _any_case[T](fields: dict[str, T]) -> dict[str, T]:
    """The fields with their keys in lower case, because runtimes capitalize them differently."""
    return {key.lower(): value for key, value in fields.items()}
