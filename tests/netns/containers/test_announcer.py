"""Announcements of new addresses."""

import asyncio
import socket
import threading
from collections.abc import Callable
from ipaddress import IPv4Address, IPv4Interface, ip_address

from lab import wait_until
from lab.container import Container
from lab.namespace import Namespace
from netns.support import Run, wait_for_links
from tulle.host.containers.netns_lookup import find_container
from tulle.host.containers.veth import VethConfig, attach
from tulle.host.netlink.arp import _PAUSE, Announcer, announcement

MAC = "02:00:00:00:00:07"
ARP = 0x0806


def test_one_announcement_is_enough_even_directly_after_another(
    host: Namespace, run: Run, wiring: VethConfig, make_container: Callable[[], Container]
) -> None:
    box = make_container()
    run(attach(run(find_container(box.reference)), [IPv4Interface("10.32.0.1/12")], wiring))
    wait_for_links(host, box)
    moved = [ip_address("10.32.0.9"), ip_address("fe80::9")]
    box.ip(*(f"neigh replace {one} lladdr 02:00:00:00:00:01 dev tulle0 nud reachable" for one in moved))

    async def announce(mac: str) -> None:
        announcer = Announcer(wiring.bridge)
        announcer.announce(moved, mac)
        await asyncio.to_thread(announcer.close)

    for number in range(2, 5):
        mac = f"02:00:00:00:00:0{number}"
        run(announce(mac))
        wait_until(lambda mac=mac: box.run("ip", "neigh", "show", "dev", "tulle0").stdout.count(mac) == 2)


def test_many_announcements_take_one_thread_and_keep_their_order(
    host: Namespace, run: Run, wiring: VethConfig, make_container: Callable[[], Container]
) -> None:
    box = make_container()
    run(attach(run(find_container(box.reference)), [IPv4Interface("10.32.0.1/12")], wiring))
    wait_for_links(host, box)
    addresses = [IPv4Address("10.33.0.0") + number for number in range(50)]
    with box.socket(socket.AF_PACKET, socket.SOCK_RAW, socket.htons(ARP)) as wire:
        wire.settimeout(60)

        async def work() -> None:
            announcer, sent = Announcer(wiring.bridge), threading.Event()
            announcer._run(sent.wait)
            for address in addresses:
                announcer.announce_once(address, MAC)
            await asyncio.sleep(10 * _PAUSE)
            async with asyncio.timeout(60):
                await asyncio.to_thread(int)  # other work still has threads
            sent.set()
            await asyncio.to_thread(announcer.close)

        run(work())
        for address in addresses:
            while (frame := wire.recv(100))[6:12] != bytes.fromhex(MAC.replace(":", "")):
                pass
            assert frame == announcement(address, MAC)
