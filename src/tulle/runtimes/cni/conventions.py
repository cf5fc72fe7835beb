"""What a runtime or a configuration asks of a plugin by CNI's conventions (CONVENTIONS.md of CNI 1.1).

A runtime passes a part of ``runtimeConfig`` only if the configuration names that capability. Whatever it
passes takes effect or is refused, except for mere information such as ``cgroupPath``.
"""

from typing import Annotated, Any

import msgspec


class RuntimeConfig(msgspec.Struct, rename="camel"):
    """``aliases``: a list by the convention; Podman 4 passes a list for each network."""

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
        """The limit in bits per second; 0: none."""
        return _any_case(self.bandwidth).get(f"{direction}rate", 0)

    def aliases_on(self, network: str) -> list[str]:
        if isinstance(self.aliases, list):
            return self.aliases
        return self.aliases.get(network, [alias for names in self.aliases.values() for alias in names])

    def resolver_settings(self) -> dict[str, list[str]]:
        """``dns`` in the form of a plugin's result."""
        given, names = (
            _any_case(self.dns),
            {"servers": "nameservers", "searches": "search", "options": "options"},
        )
        return {in_result: given[name] for name, in_result in names.items() if given.get(name)}

    def refusal(self, limits_bandwidth: bool, lacks_portmap: bool) -> str:
        """Why some of it would have no effect, with the remedy; "" if all of it applies."""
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
    """Runtimes differ in the case of the keys."""
    return {key.lower(): value for key, value in fields.items()}
