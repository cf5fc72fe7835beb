"""A new host gets address space about a second after it has connected. A partition must not come first."""

from collections.abc import Iterable
from functools import partial
from ipaddress import IPv4Address, IPv4Network

from lab.host import Host
from lab.wait import wait_until
from tulle.networks.address_choice import reserve_of


def wait_for_address_space(hosts: Iterable[Host]) -> None:
    """Until each host can allocate alone. Unlike ``tulle daemon wait``, this does not start the vote."""
    for host in hosts:
        wait_until(partial(_owns_part_of_reserve, host), 60, f"{host.short} owns address space")


def _owns_part_of_reserve(host: Host) -> bool:
    report = host.report()
    reserve = reserve_of(IPv4Network(report["IPAM"]["Range"]))
    own = [entry for entry in report["IPAM"]["Entries"] or [] if entry["Peer"] == report["Router"]["Name"]]
    return any(IPv4Address(entry["Token"]) + entry["Size"] - 1 in reserve and entry["Free"] for entry in own)
