"""Reads the ports that Docker has published for a container."""

import re
from ipaddress import IPv6Address

import msgspec

from tulle.core.requests import Published
from tulle.networks.port_ranges import PortRanges, port_ranges
from tulle.runtimes.docker.client import Inspected, NetworkSettings, PortBinding

_PORT = re.compile(r"([0-9]+)/(tcp|udp|sctp)")


def bound_ports(container: Inspected) -> PortRanges:
    """The container's side of its ``ports``, whether from ``--publish`` or from ``--publish-all``.

    Until the container runs, the requested ports are included. Afterwards only the active ports are, because
    Docker publishes none on an internal network.
    """
    active = (port for port, bindings in (container.network_settings.ports or {}).items() if bindings)
    requested = None if container.state.running else container.host_config.port_bindings
    matches = map(_PORT.fullmatch, [*active, *(requested or ())])
    return port_ranges((match[2], int(match[1])) for match in matches if match)


def public_ports(container: Inspected) -> PortRanges:
    """The container's side of the active ``ports`` that other machines can reach."""
    public = (
        port
        for port, bindings in (container.network_settings.ports or {}).items()
        if not all(is_loopback(binding.host_ip) for binding in bindings or ())
    )
    return port_ranges((match[2], int(match[1])) for match in map(_PORT.fullmatch, public) if match)


def default_bindings(container: Inspected) -> tuple[str, ...]:
    """The host addresses, except the loopback, that Docker has chosen for ports that specify no address."""
    requested, chosen = container.host_config.port_bindings or {}, set[str]()
    for port, bindings in (container.network_settings.ports or {}).items():
        # "" is a binding without an address. A port from --publish-all has no requested binding, and gets "".
        specified = {binding.host_ip for binding in requested.get(port) or [PortBinding()]}
        if "" in specified:
            chosen |= {binding.host_ip for binding in bindings or ()} - specified
    return tuple(sorted(address for address in chosen if not is_loopback(address)))


def is_loopback(address: str) -> bool:
    """For an address as Docker reports it, which may be empty."""
    return address.startswith("127.") or address == "::1"


def ipv6_ports(settings: NetworkSettings) -> tuple[Published, ...]:
    """A container's ports that are published at IPv6 host addresses; none if the container has no IPv6.

    Docker lists each port of a range separately, so consecutive ports are joined again.
    """
    if not any(network.ipv6_address for network in (settings.networks or {}).values()):
        return ()
    bindings: list[tuple[str, str, int, int]] = []
    for key, bound in (settings.ports or {}).items():
        number, _, protocol = key.partition("/")  # such as "80/tcp"
        bindings += [
            (protocol, str(IPv6Address(binding.host_ip)), int(binding.host_port), int(number))
            for binding in bound or ()
            if protocol in ("tcp", "udp") and _is_forwardable(binding.host_ip) and binding.host_port.isdigit()
        ]
    ports: list[Published] = []
    for protocol, address, host_port, container_port in sorted(bindings):
        port = Published(container_port, host_port, address, protocol)
        if ports and _next_after(ports[-1]) == port:
            ports[-1] = msgspec.structs.replace(ports[-1], range=ports[-1].range + 1)
        else:
            ports.append(port)
    return tuple(ports)


def _next_after(ports: Published) -> Published:
    """The single port that would continue this range of ports."""
    size = ports.range
    return Published(ports.container_port + size, ports.host_port + size, ports.host_ip, ports.protocol)


def _is_forwardable(text: str) -> bool:
    """Whether it is an IPv6 address whose connections the kernel can forward."""
    try:
        address = IPv6Address(text)
    except ValueError:
        return False
    return not (address.is_loopback or address.is_link_local or address.ipv4_mapped)
