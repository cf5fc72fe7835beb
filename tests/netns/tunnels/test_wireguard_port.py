"""WireGuard and the sleeve share a UDP port on the wire.

Sockets play both here, since not every kernel has WireGuard.
"""

import socket
from collections.abc import Callable
from contextlib import ExitStack, suppress

import pytest

from lab import receive_all
from lab.container import Container as Space
from lab.namespace import Namespace
from netns.support import Run
from netns.wireguard_messages import HANDSHAKE, SLEEVE, WIREGUARD
from tulle.errors import UserError
from tulle.host.firewall.ruleset import FirewallConfig, Wanted, whole_table
from tulle.host.firewall.table import Firewall
from tulle.host.nftables import nft
from tulle.host.wireguard import device

pytestmark = pytest.mark.wireguard

SLEEVE += [bytes([kind, 0, 0, 0, 0, 1]) + b"a Weave Net peer with such a name" for kind in (1, 2, 3, 4)]


@pytest.mark.parametrize(("here", "there"), [("192.168.7.1", "192.168.7.2"), ("fd07::1", "fd07::2")])
def test_wireguard_and_the_sleeve_share_a_port(
    host: Namespace, make_container: Callable[[], Space], run: Run, here: str, there: str
) -> None:
    other = make_container()
    host.ip(f"link add wire type veth peer name wire netns {other.name}")
    for namespace, address in ((host, here), (other, there)):
        prefix = 64 if ":" in address else 24
        namespace.ip("link set wire up", f"addr add {address}/{prefix} dev wire" + " nodad" * (prefix == 64))

    async def guard() -> None:
        firewall = Firewall(FirewallConfig("tulle", wireguard="tulle-wg"))
        await firewall.start()
        await firewall.stop()

    run(guard())
    family = socket.AF_INET6 if ":" in here else socket.AF_INET
    with ExitStack() as stack:
        sleeve, wireguard, peer = (stack.enter_context(space.socket(family)) for space in (host, host, other))
        sleeve.bind((here, 6783))
        wireguard.bind((here, 6786))
        peer.bind((there, 6783))
        for message in (*WIREGUARD, *SLEEVE):
            peer.sendto(message, (here, 6783))
        peer.sendto(b"past the mesh port", (here, 6786))
        for receiver, expected in ((sleeve, SLEEVE), (wireguard, WIREGUARD)):
            enough = len(expected)
            assert receive_all([receiver], enough=lambda heard: len(heard) >= enough) == [expected]  # noqa: B023
        wireguard.sendto(HANDSHAKE, (there, 6783))
        assert peer.recvfrom(100)[1][1] == 6783


def test_only_the_underlay_reaches_the_shared_port(
    host: Namespace, make_container: Callable[[], Space]
) -> None:
    other = make_container()
    table = whole_table(FirewallConfig("tulle", wireguard="tulle-wg"), (), Wanted())
    host.inside(lambda: nft.apply_here(table))
    with host.socket() as sleeve, other.socket() as sender:
        sleeve.bind(("", 6783))
        for number, name in enumerate(("tulle", "docker0", "tulle-wg", "uplink")):
            host.ip(f"link add {name} type veth peer name {name} netns {other.name}")
            for namespace, last in ((host, 1), (other, 2)):
                namespace.ip(f"link set {name} up", f"addr add 192.168.{number}.{last}/24 dev {name}")
            sender.sendto(name.encode(), (f"192.168.{number}.1", 6783))
        assert receive_all([sleeve], enough=any) == [[b"uplink"]]


def test_a_device_without_its_module_is_explained(host: Namespace, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(device, "is_available", lambda: False)
    with pytest.raises(UserError, match="this host's kernel has no WireGuard"):
        host.inside(device.Wireguard("tulle", bytes(32), 6783, 1376).start)


def test_only_tunnelled_frames_are_kept_from_hosts_with_addresses_inside(
    host: Namespace, make_container: Callable[[], Space], run: Run
) -> None:
    """Some clouds use 240.0.0.0/4."""
    other = make_container()
    host.ip(f"link add wire type veth peer name wire netns {other.name}")
    for namespace, address in ((host, "240.1.0.1"), (other, "240.1.0.2")):
        namespace.ip("link set wire up", f"addr add {address}/24 dev wire")

    async def guard() -> None:
        firewall = Firewall(FirewallConfig("tulle", wireguard="tulle-wg"))
        await firewall.start()
        await firewall.set_peers(["240.1.0.2"])
        await firewall.stop()

    run(guard())
    assert other.pings("240.1.0.1")
    for sender, receiver, address in ((host, other, "240.1.0.2"), (other, host, "240.1.0.1")):
        with sender.socket() as sending, ExitStack() as stack:
            tunnel, service = (stack.enter_context(receiver.socket()) for _ in range(2))
            tunnel.bind((address, 6784))
            service.bind((address, 7000))
            with suppress(PermissionError):  # so the kernel reports a dropped packet
                sending.sendto(b"hello", (address, 6784))
            sending.sendto(b"hello", (address, 7000))
            assert receive_all([service], enough=any) == [[b"hello"]]
            assert receive_all([tunnel]) == [[]]
