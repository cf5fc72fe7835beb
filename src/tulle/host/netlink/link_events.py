"""Watches the links of this network namespace, and decodes the kernel's notifications into events."""

import socket
from collections.abc import Callable, Iterator

import msgspec

from tulle.host.netlink.encoding import Response
from tulle.host.netlink.notifications import LATER, LINKS, PROGRAMS, ROUTING, Notifications, messages
from tulle.host.netlink.requests import DELLINK, NEWLINK, NEWQDISC
from tulle.host.netlink.values import Link

_DELQDISC, _NEWTFILTER, _DELTFILTER = 37, 44, 45
_ROOT = 0xFFFFFFFF  # the parent of a link's own qdisc
_MIN_SIZE = 16  # of ``struct ifinfomsg``, which has the link's index at the same offset as ``struct tcmsg``


class LinkChanged(msgspec.Struct, frozen=True):
    """A link was created or has changed."""

    link: Link


class PortChanged(msgspec.Struct, frozen=True):
    """A bridge reports the options of one of its ports."""

    link: Link


class LinkRemoved(msgspec.Struct, frozen=True):
    """A link was deleted, or moved to another namespace."""

    index: int
    name: str


class QdiscChanged(msgspec.Struct, frozen=True):
    """A root qdisc was added to the link with this index, or removed from it."""

    index: int
    is_added: bool


class FilterChanged(msgspec.Struct, frozen=True):
    """A tc filter was added to a link.

    Without ``is_added``: a filter or a qdisc, which may have had filters, was removed.
    """

    index: int
    is_added: bool


LinkEvent = LinkChanged | PortChanged | LinkRemoved | QdiscChanged | FilterChanged


class LinkWatcher:
    """Passes events to ``take`` in the running event loop, until it is closed. ``missed`` is called when
    events were lost: the caller must then read the complete state. ``is_watched`` selects links by their
    index. Its default selects all links, because no index is 0.

    By default, events are delayed by up to ``LATER`` seconds, and the veths of Docker's bridges are left out.
    With ``only_removals``, only ``LinkRemoved`` is reported, but immediately and for all watched links.
    """

    def __init__(
        self,
        take: Callable[[LinkEvent], None],
        missed: Callable[[], None],
        is_watched: Callable[[int], object] = bool,
        only_removals: bool = False,
    ) -> None:
        def notified(data: bytes) -> None:
            for event in link_events(data, is_watched):
                take(event)

        if only_removals:
            self._notifications = Notifications(ROUTING, LINKS, notified, missed)
            self._notifications.accept_only(DELLINK)
        else:
            groups = LINKS, PROGRAMS  # PROGRAMS is the group for qdiscs and tc filters
            self._notifications = Notifications(ROUTING, groups, notified, missed, LATER)
            self._notifications.ignore_bridge_containers()

    def close(self) -> None:
        """May be called twice."""
        self._notifications.close()


def link_events(data: bytes, is_watched: Callable[[int], object] = bool) -> Iterator[LinkEvent]:
    """The events in a netlink datagram."""
    for kind, body in messages(data):
        if len(body) < _MIN_SIZE:
            continue
        index = int.from_bytes(body[4:8], "little")
        if not is_watched(index):
            continue
        # A bridge reports its ports with the same message types, but with the family AF_BRIDGE. Its DELLINK
        # is ignored: the port has only left the bridge, and still exists.
        family = body[0]
        if kind == NEWLINK and family == socket.AF_UNSPEC:
            yield LinkChanged(Link.decode(Response(kind, body)))
        elif kind == NEWLINK and family == socket.AF_BRIDGE:
            if (port := Link.decode(Response(kind, body))).encoded_port_options:
                yield PortChanged(port)
        elif kind == DELLINK and family == socket.AF_UNSPEC:
            yield LinkRemoved(index, Response(kind, body).get_attr("IFLA_IFNAME") or "")
        # The removal of a root qdisc causes both of the following events.
        if kind in (NEWQDISC, _DELQDISC) and Response(kind, body)["parent"] == _ROOT:
            yield QdiscChanged(index, is_added=kind == NEWQDISC)
        if kind in (_NEWTFILTER, _DELTFILTER, _DELQDISC):
            yield FilterChanged(index, is_added=kind == _NEWTFILTER)
