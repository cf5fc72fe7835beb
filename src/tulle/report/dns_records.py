"""Decodes the report's raw DNS entries into records with their readiness.

An entry's stored name also encodes readiness, as in ``_unhealthy.web``. ``names.catalog`` has the format.
"""

from ipaddress import IPv4Address

from tulle.mesh.peername import parse_name
from tulle.names.catalog import Record, decode
from tulle.names.entry import Key
from tulle.names.readiness import Readiness, readiness
from tulle.report.schema import DnsReport


def records_of(dns: DnsReport | None) -> dict[Record, Readiness]:
    """The records that are not deleted, each with its readiness as the reporting host sees it."""
    if dns is None:
        return {}
    failed, drained = set(map(parse_name, dns.failed_hosts)), set(map(parse_name, dns.drained_hosts))
    records = decode(
        Key(entry.hostname, parse_name(entry.origin), entry.container_id, int(IPv4Address(entry.address)))
        for entry in dns.entries
        if not entry.tombstone
    )
    return {
        record: readiness(record.ready, record.origin in failed, record.origin in drained)
        for record in records
    }
