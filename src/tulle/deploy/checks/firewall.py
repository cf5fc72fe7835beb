"""Checks which connections the host's own firewall would refuse, although tulle has admitted them so far."""

from collections.abc import Iterator

from tulle.config.flag_values import boolean
from tulle.datapath.vxlan import VxlanTransport
from tulle.deploy.checks.results import Finding
from tulle.deploy.checks.running_host import RunningHost
from tulle.host.firewall.foreign.allowlists import Allowlists
from tulle.host.firewall.foreign.port_rules import restrictions
from tulle.host.firewall.ruleset import FirewallConfig
from tulle.mesh.peer_addresses import parse_address
from tulle.networks.port_ranges import PortRange
from tulle.resources.port_forms import parse_ports
from tulle.text import some_of

_SWITCH, _VARIABLE = "--enforce-allowlists", "TULLE_ENFORCE_ALLOWLISTS"
_TRY_FIRST = f"to try the list first, run `tulle set {_SWITCH}`"


def removed_switch(host: RunningHost) -> Iterator[Finding]:
    """Finds the removed flag, with which the new daemon would not start. An unknown variable is harmless."""
    for place in _places_with_switch(host):
        yield Finding(
            f"the daemon would not start, because {place} has {_SWITCH}, which no longer exists",
            f"replace it with the line {_VARIABLE}=1 in /etc/default/tulle, and restart the service",
        )


def _places_with_switch(host: RunningHost) -> list[str]:
    places = {
        "TULLE_OPTIONS": host.variables.get("TULLE_OPTIONS", ""),
        "its unit's ExecStart": host.exec_start,
    }
    spelling = _SWITCH.removeprefix("-")  # one hyphen is valid too
    return [place for place, text in places.items() if spelling in text]


def allowlists(host: RunningHost) -> Iterator[Finding]:
    """Finds who is missing in the firewall's allowlists for the mesh port and for the containers' egress.

    0.16 bypasses these lists on a host that first ran 0.15, unless it has ``--enforce-allowlists``. Such a
    host lacks the record ``generation``.

    The lists are read from the firewall. The running daemon's warning ``egress-unrestricted`` is not used,
    because it mistakes inbound rules for an egress allowlist.
    """
    is_enforced = _places_with_switch(host) or boolean(host.variables.get(_VARIABLE) or "0")
    if is_enforced or host.stored("daemon", "generation") is not None:
        return
    config = FirewallConfig(host.bridge, host.report.router.port, has_pods=host.report.kubernetes)
    lists = Allowlists(host.firewalls, config, host.networks)
    # Both are the names of the chains that have such an allowlist, and are empty if there is none.
    if lists.mesh_port:
        yield from _unlisted_senders(host, lists)
    if lists.egress:
        chains = some_of(sorted(lists.egress))
        yield Finding(
            f"containers would reach only the external destinations that are allowed in {chains}",
            f"allow their destinations for the interface {host.bridge}; {_TRY_FIRST}",
        )


def _unlisted_senders(host: RunningHost, lists: Allowlists) -> Iterator[Finding]:
    """The hosts and VPN clients that the mesh port's allowlist lacks.

    ``admission`` returns the command that adds an address to the list; "" if the list has it already.
    """
    router = host.report.router  # this host. In the report, ``name`` is a peer ID, ``nick_name`` a host name
    refusal = f"{lists.mesh_port} allows port {router.port} only for some sources"
    for other in host.report.hosts:
        if other.name == router.name or other.role == "expelled" or other.state == "left":
            continue
        links = [link for link in router.connections if link.peer == other.name]
        link_ips = (ip for ip, _port in filter(None, (parse_address(link.address) for link in links)))
        uses_vxlan = any(link.attrs.name == VxlanTransport.name for link in links)
        addresses = sorted({other.address, *link_ips} - {""})
        name = other.nick_name or other.name
        for address in addresses:
            source = address.partition("%")[0]  # without an IPv6 zone
            if command := lists.admission(source, uses_vxlan):
                effect = (
                    "could not connect" if lists.admission(source) else "could use only the slower sleeve"
                )
                yield Finding(
                    f"the host {name} {effect} from {address}, because {refusal}", f"run `{command}`"
                )
        if not addresses:
            loss = f"the host {name}, whose address is unknown, may be refused, because {refusal}"
            yield Finding(loss, f"run `{lists.admission('ADDRESS')}`; {_TRY_FIRST}")
    # The VPN clients that may connect to this host.
    clients = [row["name"] for row in host.get("clients")["clients"] if router.nick_name in row["gateways"]]
    if clients and (command := lists.admission("ADDRESS")):
        loss = f"the VPN clients {some_of(clients)} may be refused, because {refusal}"
        yield Finding(loss, f"run `{command}` for their addresses; {_TRY_FIRST}")


def published_ports(host: RunningHost) -> Iterator[Finding]:
    """Finds the published ports that an input rule restricts. 0.16 forwards them despite such a rule."""
    for row in host.get("published-ports")["ports"]:
        ((port, _),) = parse_ports(row["port"])
        # The IP versions of its external clients. A family's name ends with its version; the default is 4.
        versions = [] if port.is_loopback else ([int(family[-1]) for family in row["families"]] or [4])
        ports = PortRange(port.protocol, port.number, port.numbers[-1])
        for restriction in restrictions(host.firewalls, [ports]):
            if restriction.version in versions:
                yield Finding(
                    f"the published port {port} of {row['name']} would refuse external clients here, because"
                    f" {restriction}",
                    "delete the firewall rule that denies the port, or allow the clients' addresses",
                )
