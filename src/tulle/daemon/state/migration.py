"""Converts the records that old releases stored, so that the rest of the code knows only today's forms.

The migration runs at each start, after damaged records were set aside. So a conversion must find nothing to
do the second time. The previous release must still be able to read its result, because users may return to
it. ``docs/dev/formats.md`` lists the old forms, and ``tests/data/released`` has recordings of them.
"""

from collections import defaultdict
from collections.abc import Iterator, Sequence
from ipaddress import IPv4Address, IPv4Interface

import msgspec

from tulle.core.containers.attachments import Attachment
from tulle.core.record_kinds import FROM_OTHERS, RecordKind, json_of
from tulle.events import Save
from tulle.host.state.store import Record
from tulle.mesh.peername import PeerName
from tulle.names import snapshot
from tulle.networks.container_reference import AttachmentId
from tulle.networks.endpoints import DOCKER, Container

_DOCKER_CONTAINER, _PORTS = "docker-container", "published-ports"
_NAMES_AT_STOP, _NAMES_SNAPSHOT, _NAMES_IPV6 = "other-names", "names-snapshot", "other-names-ipv6"

_NameList = tuple[float, list[tuple[str, PeerName, str, snapshot.Address, int]]]
"""When it was saved, and the rows: name, host, container ID, address and version."""
_Ipv6List = list[tuple[PeerName, frozenset[int]]]
"""For each host, the IPv4 addresses whose containers also have IPv6."""


class _DockerContainer(msgspec.Struct, frozen=True):
    """An attached Docker container. The record's key is its ID."""

    addresses: tuple[IPv4Interface, ...] = ()
    chosen: tuple[IPv4Interface, ...] = ()
    hostname: str | None = None
    derived: str | None = None
    aliases: tuple[tuple[str, IPv4Address], ...] = ()
    without_dns: bool = False
    rewrite_hosts: bool = False
    no_multicast_route: bool = False
    extra_hosts: tuple[tuple[str, IPv4Address], ...] = ()


def _docker_container(record: Record) -> _DockerContainer:
    return msgspec.json.decode(record.value, type=_DockerContainer, dec_hook=lambda to, text: to(text))


OLD_KINDS = (
    RecordKind(_DOCKER_CONTAINER, _docker_container, consequence="attach the container again"),
    RecordKind(_NAMES_AT_STOP, json_of(_NameList), FROM_OTHERS),
    RecordKind(_NAMES_SNAPSHOT, json_of(_NameList), FROM_OTHERS),
    RecordKind(_NAMES_IPV6, json_of(_Ipv6List), FROM_OTHERS),
)
"""How to validate the old kinds of records, so that no damaged record reaches a conversion."""


def migrate(records: Sequence[Record]) -> list[Save]:
    """The changes that bring all records into today's form."""
    return [*_attachments(records), *_host_names(records), *_container_ports(records)]


def _attachments(records: Sequence[Record]) -> Iterator[Save]:
    """Until 0.5, attached Docker containers had their own kind of record."""
    for record in records:
        if record.kind != _DOCKER_CONTAINER:
            continue
        old = _docker_container(record)
        yield Save(record.kind, record.key, None)
        if old.addresses:
            yield Attachment(
                container=Container(AttachmentId(record.key), namespace="", reference=""),
                engine=DOCKER.name,
                addresses=old.addresses,
                chosen=old.chosen,
                hostname=old.hostname,
                names=() if old.derived is None else (old.derived,),
                aliases=old.aliases,
                without_dns=old.without_dns,
                multicast_route=not old.no_multicast_route,
                rewrite_hosts=old.rewrite_hosts,
                extra_hosts=old.extra_hosts,
            ).as_save()


def _host_names(records: Sequence[Record]) -> Iterator[Save]:
    """Until 0.10, the DNS names of all other hosts were one list, saved periodically or at a clean stop.

    Later releases delete the list when they start. So if both forms exist, an old release has run last, and
    its list replaces the records of today's kind.
    """
    lists = []  # for each old list: when it was saved, its kind, and its rows
    ipv6 = {}
    # 1. Read the old records, and delete them: a ``Save`` with the value None deletes a record.
    for kind, key, value in records:
        if kind == _NAMES_IPV6:
            ipv6 = dict(msgspec.json.decode(value, type=_Ipv6List))
        elif kind in (_NAMES_AT_STOP, _NAMES_SNAPSHOT):
            time, rows = msgspec.json.decode(value, type=_NameList)
            lists.append((time, kind, rows))
        else:
            continue
        yield Save(kind, key, None)
    if not lists:
        return
    # 2. Replace today's records, one for each host, by the rows of the latest list.
    yield from (Save(kind, key, None) for kind, key, _ in records if kind == snapshot.KIND)
    time, kind, rows = max(lists)
    names = defaultdict(list)
    for name, peer, container, address, version in rows:
        names[peer].append((name, container, address, version))
    stopped = time if kind == _NAMES_AT_STOP else None  # set only after a clean stop
    for peer in names:
        host = snapshot.SavedHost(names[peer], ipv6.get(peer, frozenset()), stopped)
        yield Save(snapshot.KIND, str(peer), msgspec.json.encode(host))


def _container_ports(records: Sequence[Record]) -> Iterator[Save]:
    """Delete the ports that 0.5 stored by veth.

    Those veths are gone, because an upgrade that skips releases needs a reboot.
    """
    return (Save(kind, key, None) for kind, key, _ in records if kind == _PORTS)
