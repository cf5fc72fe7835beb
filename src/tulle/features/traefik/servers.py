"""Chooses the servers of Traefik's services: the replicas to which DNS would send clients now.

So Traefik follows readiness, drains and host failures in the same way as published ports.
"""

from collections.abc import Collection, Mapping, Sequence

from tulle.mesh.peer_addresses import parse_ip_address
from tulle.mesh.peername import PeerName
from tulle.names.catalog import Catalog, Record
from tulle.resources.traefik import Labelled, Options, configuration


def records_at(address: str, host: PeerName, catalog: Catalog) -> list[Record]:
    """The DNS records of the container with this address on this host.

    There are none after the container has exited, or after its host was given up.
    """
    parsed = parse_ip_address(address)
    records = catalog.at(int(parsed)) if parsed is not None else ()
    return [record for record in records if record.origin == host]


def served_configuration(
    by_host: Mapping[PeerName, Sequence[Labelled]],
    catalog: Catalog,
    is_learning: bool = False,
    conflicts: set[str] | None = None,
) -> Options:
    """Traefik's configuration for the labelled containers of all hosts that still have a DNS name.

    Of a service's replicas, only those that DNS prefers become servers. While names may be missing after a
    start (``is_learning``), containers without one are the last resort. Routers whose replicas have different
    labels are added to ``conflicts``.
    """
    running, records = [], dict[str, list[Record]]()
    for host, containers in by_host.items():
        for labelled in containers:
            own = records_at(labelled.address, host, catalog)
            if own or (is_learning and parse_ip_address(labelled.address)):
                running.append(labelled)
                records.setdefault(labelled.address, []).extend(own)

    def serving(addresses: Collection[str]) -> set[str]:
        replicas = [record for address in addresses for record in records[address]]
        chosen = {str(record.ip) for record in catalog.serving(replicas)}
        return chosen or {address for address in addresses if not records[address]}

    return configuration(running, serving, conflicts)
