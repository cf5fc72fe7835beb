"""The only module that writes the DNS records of containers.

Most DNS records follow from a container record (``write_names``). Requests add and remove single names
(``add_name``, ``remove_names``): the names from ``tulle container attach`` and from ``tulle dns add``.

Callers use plain names. While a container is not ready, ``web`` is stored and gossiped as ``_unhealthy.web``.
``when_not_ready`` adds that prefix, ``unready_form`` adds it unless the name gets too long, and
``when_ready`` removes it.

*Internal* DNS records are not names for clients: they tell other hosts a container's identities for allow
rules, or its published ports.
"""

import logging
from ipaddress import IPv4Address

from tulle.core.node.runner import NodeRunner, now
from tulle.errors import UserError
from tulle.host.concurrency import failures
from tulle.names.catalog import Kind, decode_name, when_not_ready, when_ready
from tulle.names.hostname import complete_inside, is_hostname, is_internal, of_container
from tulle.names.nameserver import Nameserver
from tulle.problems import Code
from tulle.resources.containers.dns_records import DnsRecord, dns_records, unready_form
from tulle.resources.containers.record import ContainerRecord

log = logging.getLogger(__name__)

_EFFECTS = {
    Kind.IDENTITY: "allow rules do not know {} by all its names",
    Kind.PUBLISHED_PORT: "hosts with tulle 0.16 do not publish all ports of {}",
    Kind.PROJECT: "hosts with tulle 0.16 may mix the published ports of {} with other projects",
}
"""What it means to the user if a DNS record is invalid, by its kind."""


def write_names(runner: NodeRunner, container: ContainerRecord, veth: str) -> None:
    """Make a container's DNS records match its container record.

    Missing DNS records are added before outdated ones are removed, so an unchanged name resolves throughout.
    This touches only the addresses in the container record, and does not wait for the disk, which may be
    full. ``status`` reports invalid names for as long as the host-side ``veth`` exists.
    """
    if (nameserver := runner.node.names) is None:
        return
    holders_and_addresses = {
        (endpoint.holder, IPv4Address(address))
        for endpoint in container.endpoints
        if endpoint.holder  # without a holder, an endpoint cannot have DNS records
        for address in endpoint.addresses
    }

    def registered() -> set[DnsRecord]:
        """The container's current DNS records, in lower case."""
        return {
            DnsRecord(holder, hostname.lower(), address)
            for holder in {holder for holder, _ in holders_and_addresses}
            for hostname, address in nameserver.records_of(holder)
            if (holder, address) in holders_and_addresses
        }

    before = registered()
    wanted: set[DnsRecord] = set()
    errors: dict[Kind, UserError] = {}
    for record in dns_records(container):
        lower_case = record._replace(hostname=record.hostname.lower())
        wanted.add(lower_case)
        try:
            if lower_case not in before:
                nameserver.add(*record, now())
        except UserError as error:
            _name, kind, _is_ready = decode_name(record.hostname)
            errors[kind] = error
    for record in registered() - wanted:
        nameserver.remove(*record, now())
    _report(container.name, errors, veth)
    added_or_removed = before ^ registered()
    if any(is_internal(record.hostname) for record in added_or_removed):
        runner.pump()  # allow rules and published ports must follow before the container's first packets


def add_name(nameserver: Nameserver, record: DnsRecord, is_ready: bool) -> bool:
    """Add one name, and return whether it is new. Raises UserError."""
    hostname = record.hostname
    before = nameserver.generation  # a counter that increases with each change
    if not is_ready and hostname == when_ready(hostname):  # unless a user has added ``_unhealthy`` already
        fully_qualified = complete_inside(hostname, nameserver.domain)
        hostname = unready_form(fully_qualified)
    nameserver.add(record.holder, hostname, record.address, now())
    return nameserver.generation != before


def remove_names(
    nameserver: Nameserver, holder: str | None, hostname: str | None, address: IPv4Address | None
) -> int:
    """Remove the matching names, ready or not, and return their number. An argument of None matches all."""
    removed = 0
    if hostname is not None:
        fully_qualified = of_container(hostname, nameserver.domain)
        with_prefix = when_not_ready(fully_qualified)
        if is_hostname(with_prefix):  # otherwise it is too long, so the name was stored without the prefix
            removed = nameserver.remove(holder, with_prefix, address, now())
    return removed + nameserver.remove(holder, hostname, address, now())


def _report(container: str, errors: dict[Kind, UserError], veth: str) -> None:
    if Kind.NAME in errors:
        log.info("the container %s does not get a DNS name: %s", container, errors[Kind.NAME])
    for kind, effect in _EFFECTS.items():
        if kind in errors:
            failures.report(
                kind.name, Code.SETTING_UNAPPLIED, effect.format(container), errors[kind], of=veth
            )
        else:
            failures.resolved(kind.name, of=veth)
