"""The host's own addresses and their order, while they come and go."""

import asyncio
from collections.abc import Mapping, Sequence
from functools import partial
from ipaddress import IPv4Interface, IPv6Interface, ip_interface
from pathlib import Path

import pytest

from lab.namespace import Namespace
from netns.support import Run
from tulle.host.concurrency.tasks import Tasks
from tulle.host.netlink.host_addresses import OwnAddresses, own_addresses
from tulle.node.nat_traversal.candidates import LocalAddresses
from tulle.node.reach import Interface, Reach

LOOPBACK = IPv4Interface("127.0.0.1/8")
LOOPBACK_6 = IPv6Interface("::1/128")
HOME, OFFICE = IPv4Interface("192.168.1.5/24"), IPv4Interface("172.16.4.5/16")


@pytest.fixture
def cables(host: Namespace) -> Namespace:
    """A host with two interfaces, of which ``outer`` has the default route."""
    host.ip(
        "link add inner type veth peer name inner-end",
        "link add outer type veth peer name outer-end",
        *(f"link set {name} up" for name in ("inner", "inner-end", "outer", "outer-end")),
        f"address add {OFFICE} dev inner",
        f"address add {HOME} dev outer",
        "route add default via 192.168.1.1",
    )
    return host


def test_the_address_of_the_default_route_comes_first(cables: Namespace) -> None:
    assert cables.inside(lambda: own_addresses("tulle")) == [HOME, OFFICE, LOOPBACK, LOOPBACK_6]


def test_addresses_are_ordered_without_a_default_route_too(cables: Namespace) -> None:
    cables.ip("route del default")
    assert cables.inside(lambda: own_addresses("tulle")) == [OFFICE, HOME, LOOPBACK, LOOPBACK_6]


def test_ipv6_addresses_follow_without_the_link_local_ones(cables: Namespace) -> None:
    cables.ip(
        "address add 2001:db8:2::5/64 dev inner nodad",
        "address add 2001:db8:1::5/64 dev outer nodad",
        "address add fe80::5/64 dev outer nodad",
        "route add default via 2001:db8:1::1",
    )
    there = [IPv6Interface(one) for one in ("2001:db8:1::5/64", "2001:db8:2::5/64", "::1/128")]
    assert cables.inside(lambda: own_addresses("tulle"))[3:] == there


def test_an_interface_of_our_own_is_left_out(cables: Namespace) -> None:
    assert cables.inside(lambda: own_addresses("inner")) == [HOME, LOOPBACK, LOOPBACK_6]


def test_bridges_of_containers_follow_the_networks_of_other_hosts(cables: Namespace) -> None:
    cables.ip(
        "link add docker0 type bridge",
        "address add 10.1.0.1/16 dev docker0",
        "link add port type veth peer name container",
        "link set port master docker0",
    )
    docker = IPv4Interface("10.1.0.1/16")
    assert cables.inside(lambda: own_addresses("tulle"))[:3] == [HOME, OFFICE, docker]


@pytest.mark.parametrize(
    ("vpn", "tunnel"),
    [
        ("name vpn type vxlan id 9 remote 10.32.0.2 dstport 4790 dev tulle", True),
        ("link tulle name vpn type macvlan", True),
        ("link outer name vpn type macvlan", False),
    ],
)
def test_tunnels_and_the_container_network_are_distinguished(
    cables: Namespace, run: Run, vpn: str, tunnel: bool
) -> None:
    address = IPv4Interface("100.64.0.1/24")
    cables.ip("link add tulle type bridge", f"link add {vpn}", f"address add {address} dev vpn")
    assert (reach_of_addresses(run)[address] is Reach.TUNNEL) == tunnel


def test_only_address_changes_are_reported(cables: Namespace, run: Run) -> None:
    moved = IPv4Interface("10.1.2.3/8")

    async def watch() -> list[Sequence[IPv4Interface]]:
        told: asyncio.Queue[Sequence[IPv4Interface]] = asyncio.Queue()
        looks = 0

        async def look_there() -> None:
            nonlocal looks
            looks += 1

        watcher = Tasks()
        watcher.spawn(OwnAddresses(lambda found: told.put_nowait(list(found)), "tulle", look_there).run())
        heard = [await told.get()]
        change = (f"address del {HOME} dev outer", f"address add {moved} dev outer")
        await asyncio.to_thread(cables.ip, *change)
        heard.append(await asyncio.wait_for(told.get(), 60))
        while moved not in heard[-1]:
            heard.append(await asyncio.wait_for(told.get(), 60))
        await asyncio.to_thread(cables.ip, "link set inner mtu 1400")
        await watcher.stop()
        assert told.empty()
        assert looks
        return heard

    first, *_, last = run(watch())
    assert first == [HOME, OFFICE, LOOPBACK, LOOPBACK_6]
    assert set(last) == {moved, OFFICE, LOOPBACK, LOOPBACK_6}


def reach_of_addresses(run: Run) -> Mapping[Interface, Reach]:
    told: list[Mapping[Interface, Reach]] = []

    async def nothing() -> None: ...

    run(OwnAddresses(told.append, "tulle", nothing).read())
    return told[0]


@pytest.mark.parametrize(
    ("added", "is_floating"),
    [
        ("192.168.1.2/32 dev outer", True),
        ("192.168.1.2/24 dev outer", True),
        ("192.168.1.2/32 dev inner", True),  # as on the macvlan of keepalived's use_vmac
        ("203.0.113.9/32 dev outer", True),
        ("2001:db8:1::2/128 dev outer nodad", True),
        ("2001:db8:1::2/64 dev outer nodad preferred_lft 0", True),
        ("203.0.113.9/24 dev outer", False),
        ("203.0.113.9/32 dev inner", False),
        ("2001:db8:1::6/64 dev outer nodad", False),
    ],
)
def test_floating_addresses_are_recognized(
    cables: Namespace, run: Run, added: str, is_floating: bool
) -> None:
    own_6 = IPv6Interface("2001:db8:1::5/64")
    cables.ip(
        f"address add {own_6} dev outer nodad", "route add default via 2001:db8:1::1", f"address add {added}"
    )
    found = reach_of_addresses(run)
    floating = [str(address) for address, reach in found.items() if reach is Reach.FLOATING]
    assert floating == ([added.split()[0]] if is_floating else [])
    if is_floating:
        assert [next(at for at in found if at.version == version) for version in (4, 6)] == [HOME, own_6]


def test_the_only_address_is_not_floating(host: Namespace, run: Run) -> None:
    """Some clouds give each machine a /32."""
    own, added = IPv4Interface("203.0.113.9/32"), IPv4Interface("203.0.113.2/32")
    host.ip(
        "link add outer up type veth peer name outer-end",
        "link set outer-end up",
        *(f"address add {address} dev outer" for address in (own, added)),
        "route add default via 172.31.1.1 dev outer onlink",
    )
    found = reach_of_addresses(run)
    assert (found[own], found[added]) == (Reach.NETWORK, Reach.FLOATING)


LEASE = "valid_lft 600 preferred_lft 600"


@pytest.mark.parametrize(
    ("earlier", "own", "gateway"),
    [
        ("203.0.113.2/32", "203.0.113.9/32", "172.31.1.1"),
        ("192.168.1.2/24", "192.168.1.5/24", "192.168.1.1"),
        ("2001:db8:1::2/64", "2001:db8:1::5/128", "fe80::1"),
    ],
)
def test_a_leased_address_is_not_floating(
    host: Namespace, run: Run, earlier: str, own: str, gateway: str
) -> None:
    """After a link flap, DHCP may add the host's address behind a floating one. DHCPv6 always adds a /128."""
    nodad = "nodad" if ":" in own else ""
    host.ip(
        "link add outer up type veth peer name outer-end",
        "link set outer-end up",
        f"address add {earlier} dev outer {nodad}",
        f"address add {own} dev outer {LEASE} {nodad}",
        f"route add default via {gateway} dev outer onlink",
    )
    assert reach_of_addresses(run)[ip_interface(own)] is Reach.NETWORK


@pytest.mark.parametrize("link", ["inner", "outer"])
def test_a_copy_of_the_own_address_is_not_floating(cables: Namespace, run: Run, link: str) -> None:
    """Unnumbered links, as to the guests of a routed hypervisor, borrow the host's address."""
    cables.ip(f"address add {HOME.ip}/32 dev {link}")
    addresses = LocalAddresses(6783, None)
    addresses.set_local(reach_of_addresses(run))
    assert str(HOME.ip) in {candidate.endpoint.ip for candidate in addresses.candidates()}


def test_an_address_on_several_interfaces_has_the_best_reach(cables: Namespace, run: Run) -> None:
    cables.ip("link add vmbr0 type bridge", *(f"address add {HOME} dev {link}" for link in ("vmbr0", "lo")))
    assert reach_of_addresses(run)[HOME] is Reach.NETWORK


def test_a_stable_ipv6_address_comes_before_a_temporary_one(cables: Namespace) -> None:
    stable = IPv6Interface("2001:db8:1::5/64")
    for name, value in (("use_tempaddr", "2"), ("accept_dad", "0")):
        cables.inside(partial(Path(f"/proc/sys/net/ipv6/conf/outer/{name}").write_text, value))
    cables.ip(f"address add {stable} dev outer mngtmpaddr nodad", "route add ::/0 via 2001:db8:1::1")
    found = [
        address for address in cables.inside(lambda: own_addresses("tulle")) if address in stable.network
    ]
    assert len(found) == 2
    assert found[0] == stable
