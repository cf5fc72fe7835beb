"""Derives the kernel's desired state from the daemon's options."""

from ipaddress import IPv4Address, IPv4Network, IPv6Network

from tulle.api.listen import TcpAddress
from tulle.config.options import LaunchOptions
from tulle.core.kernel import NO_WIREGUARD, Plan, WireguardUse
from tulle.host.containers.bridge import BridgeConfig
from tulle.host.containers.veth import VethConfig
from tulle.host.firewall.default_gateway import Gateway
from tulle.host.firewall.ruleset import FirewallConfig
from tulle.host.netlink import interfaces
from tulle.host.netlink.own_interfaces import DEFAULT_RESOLVER, device_name
from tulle.mesh.peername import PeerName, bridge_mac

_EVERYWHERE = (IPv4Network("0.0.0.0/0"), IPv6Network("::/0"))


def kernel_plan(
    options: LaunchOptions, name: PeerName, mark: str = "", wireguard: WireguardUse = NO_WIREGUARD
) -> Plan:
    """The desired bridge, firewall, veths and tunnels for these options and this peer ID.

    ``mark`` is a hash of the password, by which a later daemon notices that the password has changed.
    """
    resolver, mac, api = own_resolver(options), bridge_mac(name), options.http_addr
    # The DNS server's address is also the containers' default gateway.
    gateway = (
        None if resolver is None else Gateway(options.bridge, mac, resolver, inside=options.ipalloc_range)
    )
    return Plan(
        bridge=BridgeConfig(options.bridge, mac, options.mtu, resolver, has_pods=options.kubernetes),
        firewall=FirewallConfig(
            options.bridge,
            options.port,
            closed_ports(options),
            resolver,
            gateway=gateway,
            wireguard=device_name(options.bridge) if wireguard.has_device else "",
            has_pods=options.kubernetes,
            non_masquerade_subnets=options.non_masquerade_subnets,
            api_port=api.port if isinstance(api, TcpAddress) and not api.local_only else None,
            has_host_access=not options.no_host_access and options.ipalloc_range is not None,
            mtu=options.mtu,
            # With either of these values, the DNS server serves any client at the resolver's address.
            has_public_dns=str(options.dns_listen_address) in ("0.0.0.0:53", f"{resolver}:53"),
        ),
        veth=VethConfig(
            bridge=options.bridge,
            interface=options.interface,
            mtu=options.mtu,
            resolver=resolver,
            resolver_mac=mac if resolver is not None else None,
            ipv6=options.has_ipv6 and interfaces.uses_ipv6(options.mtu),
            ipv6_by_default=options.ipv6_by_default,
        ),
        port=options.port,
        host=options.host or "",
        cleartext_subnets=options.trusted_subnets if options.password else _EVERYWHERE,
        wireguard=wireguard,
        bypass=not options.no_bypass,
        pm_qos=not options.no_pm_qos,
        mark=mark,
        published_addresses=options.published_addresses,
    )


def own_resolver(options: LaunchOptions) -> IPv4Address | None:
    """The address of the DNS server on the bridge; None if it is off. Redirected queries of containers arrive
    there, even if the DNS server listens on another address."""
    return None if options.no_dns else DEFAULT_RESOLVER


def closed_ports(options: LaunchOptions) -> tuple[int, ...]:
    """The TCP ports of the HTTP API, which the firewall blocks for containers.

    On Kubernetes, the metrics port stays open, because Prometheus may run in a pod.
    """
    addresses = (options.http_addr, options.status_addr, None if options.kubernetes else options.metrics_addr)
    return tuple(sorted({address.port for address in addresses if isinstance(address, TcpAddress)}))
