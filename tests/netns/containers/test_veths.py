"""Endpoints over their life: announced, watched, adopted by the next daemon."""

import asyncio
import errno
import socket
from collections.abc import Awaitable, Callable
from dataclasses import replace
from ipaddress import IPv4Address, IPv4Interface

import pytest

from lab import wait_until
from lab.container import Container as Space
from lab.namespace import Namespace
from netns.support import Run, link, shown
from tulle.errors import UserError
from tulle.host.containers.applied_settings import AppliedSettings
from tulle.host.containers.bridge_endpoints import Veths
from tulle.host.containers.endpoint_events import Subscriber
from tulle.host.containers.netns_lookup import find_container
from tulle.host.containers.veth import MAX_GSO_SIZE, SLEEVE_GSO_SIZE, VethConfig, Wiring, attach, waiting_name
from tulle.host.netlink.own_interfaces import DEFAULT_RESOLVER
from tulle.networks.endpoints import Change, Endpoint
from tulle.networks.network import Network

ONE, TWO = IPv4Interface("10.32.0.1/12"), IPv4Interface("10.32.0.2/12")

Life = Callable[[Callable[[Veths], Awaitable[None]]], list[Endpoint]]


@pytest.fixture
def life(run: Run, wiring: VethConfig) -> Life:
    """One life of a daemon: does something with started Veths, and answers what was reported as gone."""

    def live(work: Callable[[Veths], Awaitable[None]]) -> list[Endpoint]:
        async def scenario() -> list[Endpoint]:
            gone: list[Endpoint] = []
            veths = Veths(wiring)

            def forget(change: Change) -> None:
                if change.before is not None and change.after is not None and not change.after.index:
                    gone.append(change.before)
                    veths.forget(change.before.veth)

            veths.events.changed.subscribe(Subscriber.ATTACHMENTS, forget)
            await veths.start()
            try:
                await work(veths)
            finally:
                veths.stop()
            return gone

        return run(scenario())

    return live


async def until(predicate: Callable[[], object]) -> None:
    await asyncio.to_thread(wait_until, predicate)


def test_a_dead_container_is_reported_once(life: Life, container: Space) -> None:
    async def work(veths: Veths) -> None:
        made.append(await veths.connect(await find_container(container.reference), [ONE]))
        assert list(veths.endpoints) == made
        await asyncio.to_thread(container.delete)
        await until(lambda: not len(veths.endpoints))

    made: list[Endpoint] = []
    assert life(work) == made


def test_a_container_gets_another_mac_while_it_runs(life: Life, container: Space) -> None:
    """As its network gets another number; the IPv6 address on the link and the resolver stay usable."""
    former, later = "76:6e:00:07:00:01", "76:6e:12:34:00:01"

    async def work(veths: Veths) -> None:
        target = await find_container(container.reference)
        made = await veths.connect(target, [ONE], Wiring(mac=former))
        for _ in range(2):  # two events can ask for the same change
            await veths.change_mac(made, later)
        assert list(veths.endpoints) == [replace(made, mac=later)]
        assert link(container, made.interface)["address"] == later
        addresses = container.run("ip", "address", "show", made.interface).stdout
        assert ("fe80::746e:12ff:fe34:1/64" in addresses, "fe80::746e:ff:fe07:1/64" in addresses) == (
            True,
            False,
        )
        assert "PERMANENT" in container.run("ip", "neighbour", "show", str(DEFAULT_RESOLVER)).stdout

    assert life(work) == []


def test_an_address_added_before_an_error_stays_recorded(
    life: Life, container: Space, monkeypatch: pytest.MonkeyPatch
) -> None:
    """It was added before the error; it must be removed before it is released."""

    def fail(*_: object) -> None:
        raise OSError(errno.EMFILE, "too many open files")

    async def work(veths: Veths) -> None:
        target = await find_container(container.reference)
        made = await veths.connect(target, [ONE])
        with monkeypatch.context() as patch:
            patch.setattr("tulle.host.containers.veth._Pair.join_bridge", fail)
            with pytest.raises(UserError):
                await veths.connect(target, [TWO], known=made)
        assert set(container.addresses()) == {ONE, TWO}
        assert next(iter(veths.endpoints)).addresses == (ONE, TWO)
        await veths.remove_addresses(*veths.endpoints, [TWO])
        assert next(iter(veths.endpoints)).addresses == (ONE,)
        assert container.addresses() == [ONE]

    life(work)


def test_removals_by_the_daemon_are_not_reported(life: Life, container: Space) -> None:
    async def work(veths: Veths) -> None:
        target = await find_container(container.reference)
        made = await veths.connect(target, [ONE, TWO])
        await veths.remove_addresses(made, [ONE])
        left = veths.endpoints.at(made.veth)
        assert list(veths.endpoints) == [left] == [replace(made, addresses=(TWO,))]
        await veths.remove(left)
        assert list(veths.endpoints) == []
        await asyncio.sleep(0.1)

    assert life(work) == []


def test_a_container_that_dies_after_a_partial_detach_is_reported(life: Life, container: Space) -> None:
    async def work(veths: Veths) -> None:
        target = await find_container(container.reference)
        await veths.remove_addresses(await veths.connect(target, [ONE, TWO]), [ONE])
        await asyncio.to_thread(container.delete)
        await until(lambda: not len(veths.endpoints))

    assert [one.addresses for one in life(work)] == [(TWO,)]


def test_the_next_daemon_adopts_and_watches_endpoints(life: Life, container: Space) -> None:
    async def first(veths: Veths) -> None:
        made.append(await veths.connect(await find_container(container.reference, "abc"), [ONE]))

    async def second(veths: Veths) -> None:
        assert list(veths.endpoints) == made
        await asyncio.to_thread(container.delete)
        await until(lambda: not len(veths.endpoints))

    made: list[Endpoint] = []
    assert life(first) == []
    assert life(second) == made


def test_nothing_is_missed_when_the_kernels_queue_overflows(
    life: Life, container: Space, monkeypatch: pytest.MonkeyPatch
) -> None:
    class Overflown:
        """A socket that lost the news, and says so once."""

        def fileno(self) -> int:
            return real[0].fileno()

        def recv(self, _size: int) -> bytes:
            real[0].recv(1 << 16)
            monkeypatch.undo()
            raise OSError(errno.ENOBUFS, "overrun")

    async def work(veths: Veths) -> None:
        await veths.connect(await find_container(container.reference), [ONE])
        await asyncio.sleep(0.05)
        removals = veths._watchers[0]._notifications
        real.append(removals._socket)
        monkeypatch.setattr(removals, "_socket", Overflown())
        await asyncio.to_thread(container.delete)
        await until(lambda: not len(veths.endpoints))

    real: list[socket.socket] = []
    assert len(life(work)) == 1


def test_a_container_that_dies_before_it_is_watched_is_reported(
    life: Life, host: Namespace, container: Space
) -> None:
    async def work(veths: Veths) -> None:
        made = await veths.connect(await find_container(container.reference), [ONE])
        veths.forget(made.veth)
        await asyncio.to_thread(container.delete)
        await until(lambda: made.veth not in host_links())
        veths.put(made)
        veths.check()

    def host_links() -> list[str]:
        return [seen["ifname"] for seen in shown(host, "link")]

    assert len(life(work)) == 1


def test_cancelling_an_attach_does_not_lose_it(life: Life, container: Space) -> None:
    async def work(veths: Veths) -> None:
        attaching = asyncio.create_task(veths.connect(await find_container(container.reference), [ONE]))
        await asyncio.sleep(0)
        await asyncio.sleep(0)
        attaching.cancel()
        await asyncio.gather(attaching, return_exceptions=True)
        assert attaching.cancelled()
        await until(lambda: len(veths.endpoints))

    life(work)


def test_many_containers_are_attached_concurrently(life: Life, make_container: Callable[[], Space]) -> None:
    async def work(veths: Veths) -> None:
        targets = [await find_container(space.reference) for space in spaces]
        await asyncio.gather(
            *(
                veths.connect(target, [IPv4Interface((IPv4Address("10.32.1.0") + number, 12))])
                for number, target in enumerate(targets)
            )
        )
        assert len(list(veths.endpoints)) == len(spaces)
        await veths.remove_all()
        assert list(veths.endpoints) == []

    spaces = [make_container() for _ in range(5)]
    assert life(work) == []


def test_the_size_of_superframes_is_that_of_all_containers(
    life: Life, make_container: Callable[[], Space]
) -> None:
    async def work(veths: Veths) -> None:
        await veths.connect(await find_container(one.reference), [ONE])
        sizes.append(largest(one))
        await veths.set_gso_size(SLEEVE_GSO_SIZE)
        await veths.connect(await find_container(two.reference), [TWO])
        sizes.extend([largest(one), largest(two)])
        await veths.set_gso_size(MAX_GSO_SIZE)
        sizes.extend([largest(one), largest(two)])

    def largest(space: Space) -> int:
        return int(link(space, "tulle0")["gso_max_size"])

    sizes: list[int] = []
    one, two = make_container(), make_container()
    assert life(work) == []
    assert sizes == [MAX_GSO_SIZE, SLEEVE_GSO_SIZE, SLEEVE_GSO_SIZE, MAX_GSO_SIZE, MAX_GSO_SIZE]


def test_another_size_of_superframes_restores_no_route(life: Life, container: Space) -> None:
    """The transport can change while routes are removed for `docker network connect` (``docker_routes``)."""

    async def work(veths: Veths) -> None:
        await veths.connect(await find_container(container.reference), [ONE])
        container.ip("route flush dev tulle0")
        await veths.set_gso_size(SLEEVE_GSO_SIZE)

    life(work)
    assert link(container, "tulle0")["gso_max_size"] == SLEEVE_GSO_SIZE
    assert shown(container, "route", "show", "dev", "tulle0") == []


@pytest.mark.parametrize("was_current", [True, False])
def test_another_size_of_superframes_does_not_change_what_the_next_daemon_must_do(
    run: Run, wiring: VethConfig, was_current: bool
) -> None:
    async def scenario() -> bool:
        applied, first, second = AppliedSettings(), Veths(wiring), Veths(wiring)
        await first.start(applied=applied)
        if was_current:
            await first.rejoin()
        await first.set_gso_size(SLEEVE_GSO_SIZE)
        first.stop()
        await second.start(applied=applied)
        second.stop()
        return second.up_to_date

    assert run(scenario()) == was_current


def test_removing_all_takes_other_interface_names_along(
    life: Life, host: Namespace, run: Run, container: Space, wiring: VethConfig
) -> None:
    async def work(veths: Veths) -> None:
        await veths.remove_all()

    target = run(find_container(container.reference))
    run(attach(target, [ONE], replace(wiring, interface="other0")))
    container.ip("link set other0 down", "link set other0 name renamed0")
    assert life(work) == []
    assert [seen["ifname"] for seen in shown(container, "link")] == ["lo"]


def test_removing_all_takes_an_interface_that_docker_has_abandoned(
    run: Run, container: Space, wiring: VethConfig
) -> None:
    """As in a purge, where Docker disconnects containers without a daemon."""
    endpoint = run(attach(run(find_container(container.reference)), [ONE], wiring))
    container.ip("link set tulle0 down", f"link set tulle0 name {waiting_name(endpoint.veth)}")
    run(Veths(wiring).remove_all())
    assert [seen["ifname"] for seen in shown(container, "link")] == ["lo"]


def test_an_address_that_moves_is_reachable_immediately(
    life: Life, host: Namespace, make_container: Callable[[], Space]
) -> None:
    """Neighbours that knew it elsewhere are told, twice because they may ignore the first. So is the host, or
    its resolver would not be heard for half a minute."""

    async def work(veths: Veths) -> None:
        targets = [await find_container(space.reference) for space in (asks, old, new)]
        await veths.connect(targets[0], [ONE])
        former = await veths.connect(targets[1], [TWO])
        assert await asyncio.to_thread(asks.pings, TWO.ip)
        assert await asyncio.to_thread(old.pings, DEFAULT_RESOLVER)
        await veths.remove(former)
        made = await veths.connect(targets[2], [TWO])
        await until(lambda: known(host) == made.mac)
        await until(lambda: known(asks) == made.mac)
        assert await asyncio.to_thread(asks.pings, TWO.ip)

    def known(space: Namespace) -> str:
        seen = [one.get("lladdr", "") for one in shown(space, "-4", "neigh") if one["dst"] == str(TWO.ip)]
        return " ".join(seen)

    asks, old, new = (make_container() for _ in range(3))
    life(work)


def test_each_network_has_an_interface_of_its_own(life: Life, container: Space) -> None:
    """And attaching again finds the one of the same network."""

    async def work(veths: Veths) -> None:
        target = await find_container(container.reference)
        shop = Wiring(Network(name="shop", subnet="10.9.0.0/24"), mac="76:6e:00:07:00:05")
        made = [
            await veths.connect(target, [ONE]),
            await veths.connect(target, [IPv4Interface("10.9.0.5/24")], shop),
        ]
        assert [one.interface for one in made] == ["tulle0", "tulle1"]
        assert [await veths.connect(target, []), await veths.connect(target, [], shop)] == made

    life(work)


def test_only_addresses_that_containers_have_are_announced(
    run: Run, make_container: Callable[[], Space], wiring: VethConfig
) -> None:
    """Clients would wait for an IPv6 address that does not answer."""
    willing, unwilling, later = (make_container() for _ in range(3))
    unwilling.run("sysctl", "-qw", "net.ipv6.conf.default.disable_ipv6=1")

    async def live(first: bool) -> list[bool]:
        veths = Veths(replace(wiring, ipv6=True))
        await veths.start()
        for number, space in enumerate((willing, unwilling, later), 1) if first else ():
            target = await find_container(space.reference)
            await veths.connect(target, [IPv4Interface(f"10.32.0.{number}/12")])
        veths.stop()
        return [one.ipv6 for one in sorted(veths.endpoints, key=lambda one: one.addresses)]

    assert run(live(True)) == [True, False, True]
    later.run("sysctl", "-qw", "net.ipv6.conf.all.disable_ipv6=1")
    assert run(live(False)) == [True, False, False]
    assert willing.pings("fd74:756c:6c65::10.32.0.1")


def test_running_containers_get_ipv6_from_a_daemon_that_has_it(
    run: Run, container: Space, wiring: VethConfig
) -> None:
    async def live(config: VethConfig) -> tuple[bool, bool]:
        veths = Veths(config)
        await veths.start()
        if not len(veths.endpoints):
            await veths.connect(await find_container(container.reference), [ONE])
        before = [one.ipv6 for one in veths.endpoints]
        assert await veths.rejoin() == []
        veths.stop()
        return *before, *(one.ipv6 for one in veths.endpoints)  # type: ignore[return-value]

    assert run(live(wiring)) == (False, False)
    assert run(live(replace(wiring, ipv6=True))) == (False, True)
    shown = container.run("ip", "-6", "address", "show", "scope", "global").stdout
    assert "inet6 fd74:756c:6c65::a20:1/108" in shown
