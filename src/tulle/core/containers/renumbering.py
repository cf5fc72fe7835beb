"""Changes the MAC addresses of running containers whose isolated network has got another number.

The network number is part of each container's MAC address. A network gets another number if it turns out to
share its number with another network.
"""

import errno
import logging
from collections.abc import Iterable
from dataclasses import replace
from functools import partial

from tulle.core.containers.reconcile import AttachmentReconciler
from tulle.errors import UserError
from tulle.host.concurrency import failures
from tulle.host.containers import netns_lookup
from tulle.networks.endpoints import Endpoint
from tulle.problems import Code

log = logging.getLogger(__name__)


async def renumber(containers: AttachmentReconciler, endpoints: Iterable[Endpoint]) -> None:
    """Give these endpoints MAC addresses with the current numbers of their networks.

    Failures are not raised. An interface that its engine is just moving between namespaces is skipped.
    """
    outdated = [
        endpoint.veth for endpoint in endpoints if containers.networks.outdated_mac(endpoint) is not None
    ]
    await containers.veths.each(outdated, partial(_renumber, containers))


async def _renumber(containers: AttachmentReconciler, endpoint: Endpoint) -> None:
    mac = containers.networks.outdated_mac(endpoint)
    if mac is None:
        return
    try:
        # From here on, its host-side veth accepts only the new MAC address.
        containers.networks.guard.protect(replace(endpoint, mac=mac))
        containers.networks.forget_macs(endpoint.mac, mac)
        await containers.veths.change_mac(endpoint, mac)
    except (UserError, OSError) as error:
        is_in_transit = isinstance(error, OSError) and error.errno == errno.ENODEV
        shown = endpoint.container.shown or endpoint.veth
        if is_in_transit or netns_lookup.means_gone(error):
            log.info("the MAC address of %s cannot be changed now: %s", shown, error)
        else:
            effect = (
                f"{shown} has no connection to the network {endpoint.network.name} without a new MAC address"
            )
            failures.report("renumber", Code.REPAIR_FAILED, effect, error, "restart it", of=endpoint.veth)
    else:
        failures.resolved("renumber", of=endpoint.veth)
