"""Notifications of the real kernel."""

import asyncio
from contextlib import closing

from lab.namespace import Namespace
from netns.support import Run
from tulle.host.netlink.link_events import LinkRemoved, link_events
from tulle.host.netlink.notifications import LATER, LINKS, ROUTING, Notifications, messages
from tulle.host.netlink.requests import DELLINK

PAIR = "link add one type veth peer name two", "link set one up", "link delete one"


async def until_removed(host: Namespace, heard: asyncio.Queue[bytes]) -> list[int]:
    """The types of all messages from the creation of a pair to its end."""
    await asyncio.to_thread(host.ip, *PAIR)
    kinds, removed = [], set()
    while removed != {"one", "two"}:
        data = await asyncio.wait_for(heard.get(), 60)
        kinds += [kind for kind, _ in messages(data)]
        removed.update(event.name for event in link_events(data) if isinstance(event, LinkRemoved))
    return kinds


def test_the_kernel_filters_unwanted_notifications(host: Namespace, run: Run) -> None:
    async def listen() -> list[int]:
        heard = asyncio.Queue[bytes]()
        notifications = Notifications(ROUTING, LINKS, heard.put_nowait, lambda: None)
        notifications.accept_only(DELLINK)
        with closing(notifications):
            return await until_removed(host, heard)

    assert run(listen()) == [DELLINK, DELLINK]


def test_notifications_during_a_pause_are_read_after_it(host: Namespace, run: Run) -> None:
    async def listen() -> list[list[int]]:
        heard = asyncio.Queue[bytes]()
        with closing(Notifications(ROUTING, LINKS, heard.put_nowait, lambda: None, LATER)):
            return [await until_removed(host, heard) for _ in range(3)]

    assert all(kinds.count(DELLINK) == 2 < len(kinds) for kinds in run(listen()))
