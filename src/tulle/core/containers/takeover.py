"""Takes over the containers that a previous daemon connected, even if its state is lost or outdated.

The endpoints are found in the kernel, and compared with the stored records (``Attachment``). Addresses in use
are claimed again.

Endpoints of Docker's network driver (``moves_interface``) have no record. After a loss of state, an endpoint
``lacks_network`` until gossip brings the isolated network whose number is in its MAC address.

A *reference* is the name or file of a network namespace, such as ``netns:web``. A record has a reference
while its container is believed to run. A container that a user has specified by its namespace has a reference
as its id (``is_reference``).

All functions work on the parts of ``containers``: ``attachments`` has the records, ``endpoints`` what is in
the kernel, ``addresses`` the IPAM allocations, and ``names`` the DNS records.
"""

import logging
from collections.abc import Iterable, Sequence
from dataclasses import replace
from functools import partial

from msgspec import structs

from tulle.core.containers.attachments import Attachment
from tulle.core.containers.reconcile import AttachmentReconciler
from tulle.core.containers.renumbering import renumber
from tulle.core.networks.anti_spoofing import report_unprotected
from tulle.errors import UserError
from tulle.host.containers import netns_lookup
from tulle.host.containers.applied_settings import AppliedSettings
from tulle.networks.container_reference import DOCKER_HOLDER, parse_container
from tulle.networks.endpoints import Endpoint
from tulle.networks.network import Network

log = logging.getLogger(__name__)


async def remove_exited(containers: AttachmentReconciler, survivors: Sequence[Endpoint]) -> None:
    """Before ``take_over``: remove the names of exited containers. ``survivors``: the kernel's endpoints."""
    # The containers that run according to their records, but have no veth any more.
    without_veth = {record.container.id for record in containers.attachments if record.container.reference}
    without_veth.difference_update(endpoint.container.id for endpoint in survivors)
    gone = [container_id for container_id in without_veth if await containers.is_gone(container_id)]
    # All these names must be removed before this host gossips, or other hosts would get dead addresses. The
    # first removal already starts the dialing of peers. So this loop must not yield to the event loop. It
    # does not, because ``end_or_pause`` never yields for a container without endpoints.
    for container_id in gone:
        await containers.end_or_pause(container_id)
    # Containers of Docker's network driver have no record: they have exited if no veth has their addresses.
    in_use = {address.ip for endpoint in survivors for address in endpoint.addresses}
    for holder in [holder for holder in containers.names.holders() if holder.startswith(DOCKER_HOLDER)]:
        if in_use.isdisjoint(address for _, address in containers.names.records_of(holder)):
            containers.names.container_gone(holder)  # the driver frees the address


async def take_over(
    containers: AttachmentReconciler,
    applied: AppliedSettings | None = None,
    names_lost: bool = False,
    names_were_off: bool = False,
) -> None:
    """Take over the containers that a previous daemon connected.

    - ``applied``: which settings the previous daemon has applied in the containers.
    - ``names_lost``: the saved DNS names could not be read. Containers that use our DNS server get their
      default names again.
    - ``names_were_off``: the previous daemon ran without DNS. Containers without a name get their default.
    """
    await containers.veths.start(containers.networks.network_behind, applied)
    for endpoint in containers.endpoints:
        if not endpoint.engine.moves_interface:
            _update_record(containers, endpoint, names_lost, names_were_off)
    for container_id in {attachment.container.id for attachment in containers.attachments}:
        async with containers.veths.locks.of(container_id):
            if containers.lacks_interface(container_id):
                has_exited = await containers.end_if_gone(container_id)
                if not has_exited:
                    containers.unreconciled.add(container_id)  # so that it gets a new interface
    records = {
        endpoint.veth: containers.attachments.get(endpoint.container.id, endpoint.network)
        for endpoint in containers.endpoints
    }
    published = {veth: record.published for veth, record in records.items() if record and record.published}
    await containers.published.take_over(published)
    await compare_addresses(containers)
    await networks_changed(containers)  # gossip may have brought networks before their endpoints were listed


async def compare_again(containers: AttachmentReconciler) -> None:
    """The periodic check for changes that went unnoticed, because the kernel's notifications can be lost."""
    containers.veths.check()
    await containers.veths.check_ipv6()
    await compare_addresses(containers)
    await networks_changed(containers)  # in case the kernel refused a MAC address before


def _update_record(
    containers: AttachmentReconciler, endpoint: Endpoint, names_lost: bool, names_were_off: bool
) -> None:
    """Correct the record of an endpoint, which is missing after a lost state, or outdated after a crash.

    Three lists of addresses may differ: the interface's, the record's, and those that IPAM holds for the
    container. IPAM decides: the new record has each address of the other two lists that IPAM holds. But if
    IPAM holds none of the interface's addresses, as after a lost state, the record gets all of these.
    """
    ident = endpoint.container.id
    containers.files.update(ident)  # corrects its resolv.conf if our DNS server has moved or is off
    held = containers.addresses.held_by(ident)
    held_on_interface = tuple(address for address in endpoint.addresses if address in held)
    kept = held_on_interface or endpoint.addresses
    if kept != endpoint.addresses:
        # The container has added the others itself. They stay on its interface, but not in the ``Endpoint``.
        containers.veths.put(replace(endpoint, addresses=kept))
    if endpoint.lacks_network:
        return
    record = containers.attachments.get(ident, endpoint.network)
    had_other_namespace = record and record.container.namespace not in ("", endpoint.container.namespace)
    # An engine that ``keeps_addresses`` restarts the same container in a new namespace.
    is_of_previous_container = had_other_namespace and not endpoint.engine.keeps_addresses
    if record is None or is_of_previous_container:
        record = Attachment.of(endpoint)
    held_in_record = [address for address in record.addresses if address in held]
    wanted = dict.fromkeys([*held_in_record, *kept])
    containers.attachments.put(structs.replace(record, addresses=tuple(wanted), container=endpoint.container))
    if len(wanted) > len(kept):  # the interface lacks some of its addresses
        containers.unreconciled.add(ident)
    name = _name_to_restore(containers, ident, names_lost, names_were_off)
    if name is not None:
        named = structs.replace(record, names=(name,))
        containers.register_names(named, endpoint.network, hostname=None, addresses=kept)


def _name_to_restore(
    containers: AttachmentReconciler, ident: str, names_lost: bool, names_were_off: bool
) -> str | None:
    """A container's default DNS name if ``take_over`` must register it; otherwise None."""
    # A named namespace whose resolv.conf lists our DNS server gets the namespace's name.
    name = containers.files.namespace_using_dns(ident) if names_lost else None
    if names_were_off and not containers.names.records_of(ident) and netns_lookup.is_reference(ident):
        return parse_container(ident).hostname  # the id specifies a namespace, from which the name follows
    return name


async def compare_addresses(containers: AttachmentReconciler) -> None:
    """Claim the addresses of connected containers, and release the addresses of exited containers."""
    connected: dict[str, list[Endpoint]] = {}
    for endpoint in containers.endpoints:
        connected.setdefault(endpoint.container.id, []).append(endpoint)
    for container_id, endpoints in connected.items():
        if container_id and not containers.veths.locks.taken(container_id):
            _adopt(containers, container_id, endpoints)
    # Only a holder whose id specifies a network namespace can be checked here. If its lock is taken, a
    # request is just connecting or changing it.
    holders = {*containers.addresses.held(), *containers.names.holders()}
    for container_id in holders - connected.keys():
        if netns_lookup.is_reference(container_id) and not containers.veths.locks.taken(container_id):
            async with containers.veths.locks.of(container_id):
                has_record = bool(containers.attachments.of(container_id))
                if not has_record and not await netns_lookup.may_exist(container_id):
                    containers.release_all(container_id)


def _adopt(containers: AttachmentReconciler, container_id: str, endpoints: Iterable[Endpoint]) -> None:
    """Claim the addresses of a container if the saved allocations were lost."""
    allocation_is_off = containers.addresses.default_subnet is None
    if allocation_is_off or containers.addresses.held_by(container_id):
        return
    for endpoint in endpoints:
        if not endpoint.lacks_network:  # otherwise ``_set_network`` claims them
            _claim(containers, endpoint)


async def networks_changed(containers: AttachmentReconciler) -> None:
    """Find the networks of containers that ran when the state was lost, and update MAC addresses."""
    unknown = [endpoint.veth for endpoint in containers.endpoints if endpoint.lacks_network]
    await containers.veths.each(unknown, partial(_find_network, containers))
    await renumber(containers, containers.endpoints)


async def _find_network(containers: AttachmentReconciler, endpoint: Endpoint) -> None:
    """Give an endpoint that ``lacks_network`` its isolated network, if gossip has brought that by now."""
    network = containers.networks.network_behind("", endpoint.mac, endpoint.addresses)
    if network.isolated:
        _set_network(containers, endpoint, network)


async def move_to_network(containers: AttachmentReconciler, veth: str, network: Network) -> None:
    """Put a running container on a network that replaces its lost one. It keeps its IP addresses."""
    async with containers.veths.locked(veth) as endpoint:
        if endpoint is None or not endpoint.lacks_network:
            return
        _set_network(containers, endpoint, network)
    await renumber(containers, [replace(endpoint, network=network)])


def _set_network(containers: AttachmentReconciler, endpoint: Endpoint, network: Network) -> None:
    found = replace(endpoint, network=network)
    try:
        containers.networks.guard.protect(found)  # the anti-spoofing checks of that network
    except (UserError, OSError) as error:
        report_unprotected(found, error)
    containers.veths.put(found)
    if not found.engine.moves_interface:
        known = containers.attachments.get(found.container.id, network)
        containers.attachments.put(known or Attachment.of(found))
        _claim(containers, found)


def _claim(containers: AttachmentReconciler, endpoint: Endpoint) -> None:
    for interface in endpoint.addresses:
        log.info("claiming %s for %s, which already uses it", interface, endpoint.container.id)
        containers.networks.addresses.adopt(endpoint.network, endpoint.container.id, interface)
