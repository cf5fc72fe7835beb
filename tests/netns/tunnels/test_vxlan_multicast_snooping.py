"""The bridge's multicast snooping: changes of listeners and snooping failures are reported immediately."""

import asyncio
import socket
import struct
from collections.abc import Callable
from ipaddress import IPv4Interface, ip_address

import pytest

from lab import wait_until
from lab.container import Container
from lab.namespace import Namespace
from netns.support import Run
from testlib.multicast_groups import group_of
from tulle.datapath.multicast.record import Group, prunable_groups
from tulle.host.concurrency.tasks import Tasks
from tulle.host.containers.bridge import add_port
from tulle.host.containers.netns_lookup import find_container
from tulle.host.containers.veth import VethConfig, attach
from tulle.host.netlink.notifications import MEMBERSHIPS, ROUTING, Notifications
from tulle.host.vxlan.multicast_snooping import GroupWatch, Joined, concerns_groups, read_groups

TRANSPORT = "tulle-vx"
ALLOWED = 20


def named(*addresses: str) -> frozenset[Group]:
    return frozenset(group_of(ip_address(address)) for address in addresses)


@pytest.fixture
def box(run: Run, wiring: VethConfig, make_container: Callable[[], Container]) -> Container:
    """A container on the bridge of the host under test, which also has a port towards other hosts."""
    made = make_container()
    target = run(find_container(made.reference))
    run(attach(target, [IPv4Interface("10.32.0.1/12")], wiring))
    return made


@pytest.fixture
def transport(
    host: Namespace, run: Run, wiring: VethConfig, make_container: Callable[[], Container]
) -> Container:
    """Stands for all other hosts: what is behind the transport's port."""
    beyond = make_container()
    host.ip(f"link add {TRANSPORT} type veth peer name tulle0 netns {beyond.name}")
    beyond.ip("link set tulle0 up", "address add 10.32.0.2/12 dev tulle0")
    run(add_port(wiring.bridge, TRANSPORT, transport=True))
    return beyond


class Heard:
    """Everything that a watch has said; waits for what the test is after."""

    def __init__(self) -> None:
        self.latest: Joined | None = None
        self._news = asyncio.Event()

    def __call__(self, joined: Joined) -> None:
        self.latest = joined
        self._news.set()

    async def until(self, wanted: Callable[[Joined], bool]) -> Joined:
        async with asyncio.timeout(120):
            while self.latest is None or not wanted(self.latest):
                await self._news.wait()
                self._news.clear()
        return self.latest


def test_joining_and_leaving_are_reported(run: Run, wiring: VethConfig, box: Container) -> None:
    four, six = named("239.1.2.3"), named("ff05::123")

    async def work() -> None:
        heard = Heard()
        watch = Tasks()
        watch.spawn(GroupWatch(wiring.bridge, TRANSPORT, heard).run())
        try:
            await heard.until(lambda joined: not prunable_groups(joined.groups))
            with box.join("239.1.2.3", 5000), box.join("ff05::123", 5000):
                await heard.until(lambda joined: prunable_groups(joined.groups) == four | six)
            await heard.until(lambda joined: not prunable_groups(joined.groups))
        finally:
            await watch.stop()

    run(work())


def test_groups_that_every_container_joins_cause_no_reading(
    run: Run, wiring: VethConfig, box: Container
) -> None:
    """Reading takes longer with every container of the host."""

    async def work() -> None:
        notified, news = list[bytes](), asyncio.Event()

        def take(data: bytes) -> None:
            notified.append(data)
            news.set()

        notifications = Notifications(ROUTING, MEMBERSHIPS, take, news.set)
        try:
            async with asyncio.timeout(120):
                with box.join("ff02::123", 5000):
                    await news.wait()
                    assert not any(map(concerns_groups, notified))
                    with box.join("239.1.2.3", 5000):
                        while not any(map(concerns_groups, notified)):
                            news.clear()
                            await news.wait()
        finally:
            notifications.close()

    run(work())


def test_other_hosts_listeners_are_ignored(
    run: Run, host: Namespace, wiring: VethConfig, box: Container, transport: Container
) -> None:
    async def work() -> None:
        heard = Heard()
        watch = Tasks()
        watch.spawn(GroupWatch(wiring.bridge, TRANSPORT, heard).run())
        try:
            with transport.join("239.9.9.9", 5000):
                wait_until(lambda: "239.9.9.9" in host.run("bridge", "mdb", "show").stdout)
                with box.join("239.1.2.3", 5000):
                    await heard.until(lambda joined: prunable_groups(joined.groups) == named("239.1.2.3"))
        finally:
            await watch.stop()

    run(work())


def test_the_host_itself_may_listen(run: Run, host: Namespace, wiring: VethConfig, box: Container) -> None:
    host.ip(f"address add 10.32.0.9/12 dev {wiring.bridge}")
    with host.socket() as member:
        index = host.inside(lambda: socket.if_nametoindex(wiring.bridge))
        request = struct.pack("4s4si", socket.inet_aton("239.7.7.7"), bytes(4), index)
        member.setsockopt(socket.IPPROTO_IP, socket.IP_ADD_MEMBERSHIP, request)
        wait_until(lambda: named("239.7.7.7") <= joined_groups(run, wiring).groups)


def join_many(box: Container, count: int) -> list[socket.socket]:
    """Each socket joins as many groups as anybody may."""
    index = box.index
    members = [box.socket() for _ in range(0, count, ALLOWED)]
    for number in range(count):
        group = (ip_address("239.100.0.0") + number).packed
        request = struct.pack("4s4si", group, bytes(4), index)
        members[number // ALLOWED].setsockopt(socket.IPPROTO_IP, socket.IP_ADD_MEMBERSHIP, request)
    return members


@pytest.mark.slow
def test_a_bridge_that_was_flooded_with_groups_snoops_again(
    run: Run, host: Namespace, wiring: VethConfig, box: Container
) -> None:
    """One container can join more than the bridge holds, which then serves everything to everybody."""
    host.ip(f"link set {wiring.bridge} type bridge mcast_membership_interval 800")

    async def work() -> None:
        heard = Heard()
        watch = Tasks()
        watch.spawn(GroupWatch(wiring.bridge, TRANSPORT, heard).run())
        try:
            with box.join("239.1.2.3", 5000):
                flooding = await asyncio.to_thread(join_many, box, 4300)
                await heard.until(lambda joined: "stopped snooping" in joined.everything)
                for member in flooding:
                    member.close()
                await heard.until(lambda joined: prunable_groups(joined.groups) == named("239.1.2.3"))
        finally:
            await watch.stop()

    run(work())


def joined_groups(run: Run, wiring: VethConfig) -> Joined:
    async def work() -> Joined | None:
        return read_groups(wiring.bridge, TRANSPORT)

    found = run(work())
    assert found is not None
    return found


def test_a_bridge_that_cannot_snoop_reports_why(
    run: Run, host: Namespace, wiring: VethConfig, box: Container
) -> None:
    host.run("sysctl", "-qw", f"net.ipv6.conf.{wiring.bridge}.disable_ipv6=1")
    found = joined_groups(run, wiring)
    assert "IPv6 is turned off" in found.everything
    host.run("ip", "link", "set", wiring.bridge, "type", "bridge", "mcast_snooping", "0")
    found = joined_groups(run, wiring)
    assert "stopped snooping" in found.everything


def test_a_multicast_router_wants_everything(
    run: Run, host: Namespace, wiring: VethConfig, box: Container, transport: Container
) -> None:
    assert not joined_groups(run, wiring).everything
    ports = host.run("ip", "-br", "link", "show", "master", wiring.bridge).stdout.split("\n")
    port = next(line.partition("@")[0] for line in ports if line.startswith("tl"))
    host.run("bridge", "link", "set", "dev", port, "mcast_router", "2")
    wait_until(lambda: "multicast router" in joined_groups(run, wiring).everything)


def test_a_missing_bridge_gives_no_groups(run: Run) -> None:
    async def work() -> Joined | None:
        return read_groups("nothing", TRANSPORT)

    assert run(work()) is None
