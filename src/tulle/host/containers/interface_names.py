"""Names the interfaces that Docker moves into containers.

A remote driver can only give Docker a prefix, to which Docker appends a number (``Join`` in moby's
libnetwork/drivers/remote/driver.go, still in 29.7). For any other name, tulle renames the interface after the
move. Docker finds an interface by the name that Docker chose, so that name stays as the interface's *altname*
(the kernel's alternative name). For ``interface_name: eth1``, the container's end has these names in turn:

    tiXXXX                  created by tulle, and still on the host: its *waiting name*
    tiXXXX0                 after Docker has moved it; tulle gave the waiting name as a temporary prefix
    eth1, altname tiXXXX0   after ``rename``

If Docker's interface on docker_gwbridge is already ``eth1``, ``borrowed_names`` frees that name first.

An interface that Docker calls ``eth0`` needs no rename, but may get the altname ``tulle0`` (``add_altname``),
its name on other tulle networks. Docker does not know that altname.
"""

import errno
import logging
import re
from collections.abc import Callable, Collection
from itertools import count

from tulle.errors import UserError
from tulle.host.concurrency import failures
from tulle.host.concurrency.threads import run_in_new_thread
from tulle.host.containers import borrowed_names, netns_lookup
from tulle.host.containers.veth import MAX_INTERFACES, waiting_name
from tulle.host.netlink import requests as netlink
from tulle.host.netlink.links import find_link, list_links
from tulle.host.netlink.requests import KernelRefused, Rtnl
from tulle.host.netlink.values import Link
from tulle.networks.endpoints import Container, Endpoint
from tulle.problems import Code

DOCKER_PREFIX, DEFAULT_PREFIX = "eth", "tulle"
_NAME = re.compile(r"(?!\.\.?\Z)[^/:%\s\0]+\Z")
_MAX_LENGTH = 15

log = logging.getLogger(__name__)


def check(name: str) -> None:
    """Raise UserError unless the kernel accepts this name."""
    if not _NAME.match(name) or len(name.encode(errors="replace")) > _MAX_LENGTH:
        raise UserError(
            f"{name[:40]!r} cannot be the name of an interface; use at most {_MAX_LENGTH} characters, without"
            " spaces, slashes, colons or percent signs"
        )


async def next_docker_name(container: Container) -> str:
    """The first ``ethN`` that Docker 28 considers free. Raises OSError and UserError.

    Docker knows a renamed interface only by the name that Docker chose. A tulle interface keeps that name as
    its altname. The interface on docker_gwbridge keeps it as its alias (``borrowed_names``).
    """

    def work(_host: Rtnl, inside: Rtnl) -> str:
        known = set()
        for link in list_links(inside):
            altname = inside.link(link.index).altname
            if altname and not altname.startswith(DEFAULT_PREFIX):  # from ``rename``, not ``add_altname``
                known.add(altname)
            else:
                known.add(borrowed_names.lent_name(link) or link.name)
        candidates = (f"{DOCKER_PREFIX}{number}" for number in count())
        return next(name for name in candidates if name not in known)

    return await netns_lookup.run_with_netlink(container, work)


async def add_altname(endpoint: Endpoint, prefix: str) -> bool:
    """Give an interface the first free name with this prefix as its altname.

    Returns False if it is not in its container yet. Raises OSError and UserError.
    """

    def add(inside: Rtnl, link: Link) -> bool:
        for number in range(MAX_INTERFACES):
            try:
                inside.send([netlink.add_altname(link.index, f"{prefix}{number}")])
                break
            except KernelRefused as error:
                if error.errno != errno.EEXIST:
                    raise
        return True

    return await _change(endpoint, add)


async def rename(endpoint: Endpoint, name: str) -> bool:
    """Rename an interface. Returns False until Docker has set it up. Raises OSError and UserError."""

    def change(inside: Rtnl, link: Link) -> bool:
        if not link.is_up:
            return False
        index, former = link.index, link.name
        try:
            inside.send([netlink.set_link(index, name=name)])
        except KernelRefused as error:
            if error.errno != errno.EBUSY:  # EBUSY: this kernel cannot rename a link that is up
                raise
            effect = f"the interface_name {name} is only an altname of {former}"
            cause, remedy = "renaming an active link needs Linux 6.2", "choose a name that ends with 0"
            failures.report("interface name", Code.SETTING_UNAPPLIED, effect, cause, remedy, of=endpoint.veth)
            inside.send([netlink.add_altname(index, name)])
        else:
            inside.send([netlink.add_altname(index, former)])
        return True

    return await _change(endpoint, change)


async def release(endpoint: Endpoint) -> None:
    """Prepare an interface that Docker is about to move back to the host. Raises OSError and UserError.

    This removes an altname that Docker does not need, because it might be taken on the host. If the
    interface's name was borrowed from the container's interface on docker_gwbridge, that name is given back.
    """

    def work(host: Rtnl, inside: Rtnl) -> None:
        veth = find_link(host, endpoint.veth)
        if veth is not None and veth.peer_namespace is not None:
            name = inside.link(veth.peer).altname
            # An altname that begins with the waiting name is Docker's own choice, by which it finds the link.
            if name and not name.startswith(waiting_name(endpoint.veth)):
                inside.send([netlink.delete_altname(veth.peer, name)])
        borrowed_names.give_back(host, inside, endpoint.veth)

    await netns_lookup.run_with_netlink(endpoint.container, work)


async def has_name(endpoint: Endpoint, names: Collection[str]) -> bool:
    """Whether an interface is in a running container, and has one of these names."""
    try:
        return await _change(endpoint, lambda _, link: link.name in names)
    except (OSError, UserError) as error:
        log.debug("the interface of the container at %s is gone: %s", endpoint.veth, error)
        return False


async def _change(endpoint: Endpoint, change: Callable[[Rtnl, Link], bool]) -> bool:
    """Call ``change`` in the container, with the endpoint's interface. False if that is not there."""

    def work() -> bool:
        with Rtnl() as host:
            veth = find_link(host, endpoint.veth)
        if veth is None or veth.peer_namespace is None:
            return False
        with netns_lookup.inside(endpoint.container), Rtnl() as inside:
            return change(inside, inside.link(veth.peer))

    return await run_in_new_thread(work)
