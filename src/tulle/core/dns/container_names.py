"""Makes the DNS records of a container equal those that follow from its record.

It only touches the addresses that the record has. The names at an address end when that address is released.
"""

import logging
from ipaddress import IPv4Address

from tulle.core.node.runner import NodeRunner, now
from tulle.errors import UserError
from tulle.host.concurrency import failures
from tulle.names.catalog import Kind, decode_name
from tulle.names.hostname import is_internal
from tulle.problems import Code
from tulle.resources.containers.dns_records import DnsRecord, dns_records
from tulle.resources.containers.record import ContainerRecord

log = logging.getLogger(__name__)

_EFFECTS = {
    Kind.IDENTITY: "allow rules do not know {} by all its names",
    Kind.PUBLISHED_PORT: "the container {} does not publish all its ports",
    Kind.PROJECT: "the published ports of {} may mix it with other projects",
}
"""What it means to the user if a DNS record is invalid, by its kind."""


def write_names(runner: NodeRunner, container: ContainerRecord, veth: str) -> None:
    """Add the missing DNS records, and then remove the others, so an unchanged name resolves throughout.

    This does not wait for the disk, which may be full. Invalid names are reported while ``veth`` exists.
    """
    if (nameserver := runner.node.names) is None:
        return
    addresses = {
        (endpoint.holder, IPv4Address(address))
        for endpoint in container.endpoints
        for address in (endpoint.addresses if endpoint.holder else ())
    }

    def registered() -> set[DnsRecord]:
        return {
            DnsRecord(holder, hostname.lower(), address)
            for holder in {holder for holder, _ in addresses}
            for hostname, address in nameserver.records_of(holder)
            if (holder, address) in addresses
        }

    before, wanted, errors = registered(), set[DnsRecord](), dict[Kind, UserError]()
    for record in dns_records(container):
        wanted.add(lower_case := record._replace(hostname=record.hostname.lower()))
        try:
            if lower_case not in before:
                nameserver.add(*record, now())
        except UserError as error:
            errors[decode_name(record.hostname)[1]] = error
    for record in registered() - wanted:
        nameserver.remove(*record, now())
    _report(container.name, errors, veth)
    if any(is_internal(record.hostname) for record in before ^ registered()):
        runner.pump()  # allow rules and published ports must follow before the container's first packets


def _report(container: str, errors: dict[Kind, UserError], veth: str) -> None:
    if Kind.NAME in errors:
        log.info("the container %s does not get a DNS name: %s", container, errors[Kind.NAME])
    for kind, effect in _EFFECTS.items():
        if kind in errors:
            failures.report(
                kind.name, Code.SETTING_UNAPPLIED, effect.format(container), errors[kind], of=veth
            )
        else:
            failures.cured(kind.name, of=veth)
