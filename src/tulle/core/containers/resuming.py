"""Reconnects attached containers that Docker starts again.

These containers were connected by ``tulle container attach`` or the API proxy, not by Docker's network
driver. They keep their stored record (``Attachment``) while they are stopped, and get their previous
addresses back if possible. The caller holds the container's lock.

``containers`` gives access to all that a container has on this host: its records (``attachments``), its
``addresses``, its DNS ``names``, and its endpoint (``find``). In a record, ``chosen`` are the addresses and
``hostname`` is the DNS name that a user chose. Without a ``hostname``, the default ``names`` apply.
"""

import logging
from ipaddress import IPv4Interface

from msgspec import structs

from tulle.core.containers.attachments import Attachment
from tulle.core.containers.reconcile import AttachmentReconciler
from tulle.core.ipam.addresses import while_alive
from tulle.errors import UserError
from tulle.networks.address_arguments import AutoAddress, ManualAddress
from tulle.networks.container_reference import is_engine_id
from tulle.networks.endpoints import Container
from tulle.networks.network import SHARED

log = logging.getLogger(__name__)


async def resume(containers: AttachmentReconciler, container: Container, name: str) -> Attachment | None:
    """Reconcile a restarted container with its record, if possible with its previous addresses.

    ``name`` is its default DNS name. Returns the record if this call has connected it; None if it has no
    record or is still connected. Raises UserError.
    """
    record, endpoint = containers.attachments.get(container.id, SHARED), containers.find(container.id)
    if record is None:
        return None
    if endpoint is not None:
        is_still_connected = endpoint.container.namespace == container.namespace
        if is_still_connected:
            _follow_name(containers, record, name)
            return None
        # It was restarted before its exit was noticed, so the endpoint is in its previous namespace. Handle
        # that exit first, which changes the record.
        await containers.pause(container.id)
        record = containers.attachments.get(container.id, SHARED) or record
    async with containers.rollback_on_error(container.id):
        restarted = structs.replace(record, container=container, names=(name,))
        # Allocation can wait for other hosts. ``while_alive`` cancels it if the container exits meanwhile.
        record = await while_alive(container.reference, _reallocate(containers, restarted))
        await containers.attachments.saved()
        await containers.reconcile(container.id, containers.attachments.of(container.id))
    return record


async def _reallocate(containers: AttachmentReconciler, record: Attachment) -> Attachment:
    """Allocate a restarted container's previous addresses, and update its record and its DNS names.

    An address that is taken by now is replaced. If a user chose that address, this raises UserError instead.
    """
    ident, found = record.container.id, []
    for address in record.addresses:
        try:
            found.append(await containers.addresses.obtain(ident, ManualAddress(address)))
        except UserError as error:
            if address in record.chosen:
                raise
            log.warning("%s cannot have %s as before: %s", ident[:12], address, error)
            found.append(await containers.addresses.obtain(ident, AutoAddress(address.network)))
    record = structs.replace(record, addresses=tuple(dict.fromkeys(found)))
    containers.attachments.put(record)
    containers.register_names(record, SHARED, record.hostname, found)
    containers.register_aliases(record)  # the further DNS names that it had when it exited
    return record


def _follow_name(containers: AttachmentReconciler, record: Attachment, name: str) -> None:
    """Change the default DNS name of a running container to ``name``, its current name in the engine."""
    ident, renamed = record.container.id, structs.replace(record, names=(name,))
    if record.names and record.names != renamed.names:
        containers.names.rename(ident, record.names[0], name)
    lacks_default_name = record.hostname is None and not containers.names.records_of(ident)
    if lacks_default_name:  # DNS was turned off when it was attached
        containers.register_names(renamed, SHARED, hostname=None, addresses=record.addresses)
    containers.attachments.put(renamed)


async def free(containers: AttachmentReconciler, container_id: str, *addresses: IPv4Interface) -> None:
    """Release these addresses of an exited container; by default, all addresses that no user chose."""
    chosen = {address for record in containers.attachments.of(container_id) for address in record.chosen}
    unchosen = (address for address in containers.addresses.held_by(container_id) if address not in chosen)
    containers.release_addresses(container_id, addresses or [*unchosen])
    await containers.attachments.saved()


def is_engine_container(containers: AttachmentReconciler, ident: str) -> bool:
    """Whether ``engine_container_ids`` has this ID, in constant time."""
    lookups = containers.attachments.of, containers.addresses.held_by, containers.names.records_of
    return is_engine_id(ident) and any(lookup(ident) for lookup in lookups)


def engine_container_ids(containers: AttachmentReconciler) -> set[str]:
    """The Docker containers with a record, addresses or names on this host."""
    recorded = {record.container.id for record in containers.attachments}
    return set(filter(is_engine_id, {*recorded, *containers.addresses.held(), *containers.names.holders()}))
