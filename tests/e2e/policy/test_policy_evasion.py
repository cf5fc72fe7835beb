"""A container with raw sockets tries to get around the rules of another one.

The target listens on its interface, so a frame counts as soon as it arrives there.
"""

import socket
import struct
import threading
from collections.abc import Generator, Iterator, Mapping
from dataclasses import dataclass
from ipaddress import IPv4Address, IPv6Address, ip_address

import pytest

from e2e.policy_lab import Place
from lab import Container, Host, Lab, Mode, receive_all, wait_until
from lab.container import INTERFACE
from lab.reach import ANSWERED, Echo, attempt, is_allowed
from tulle.networks.ipv6 import with_prefix

pytestmark = pytest.mark.mode(Mode.KERNEL_PATH | Mode.ALWAYS_IPV6)

FIN, SYN, RST, PSH, ACK, URG, ECE, CWR = (1 << bit for bit in range(8))
HOP_BY_HOP, IPIP, TCP, UDP, FRAGMENT, GRE, AUTHENTICATION, OPTIONS, SCTP = 0, 4, 6, 17, 44, 47, 51, 60, 132
IPV4, IPV6, VLAN = b"\x08\x00", b"\x86\xdd", b"\x81\x00"
MORE = 0x2000
MARK, ALLOWED = b"try:", "an allowed one"
PORT = 5432
HOPS = 77
"""Tells the frames of the opponent, also if a bridge has removed what follows their IP packet."""


@dataclass(frozen=True)
class Member:
    box: Container
    address: IPv4Address

    @property
    def mac(self) -> bytes:
        return bytes.fromhex(
            self.box.run("cat", f"/sys/class/net/{INTERFACE}/address").stdout.replace(":", "")
        )


@pytest.fixture(scope="module")
def hosts() -> Generator[list[Host]]:
    with Lab() as made:
        yield made.cluster(2)


def tcp(flags: int, port: int = PORT) -> bytes:
    return struct.pack("!HHIIBBHHH", 40000, port, 1, 0, 0x50, flags, 1000, 0, 0)


def udp(source: int = 40000, port: int = PORT) -> bytes:
    return struct.pack("!HHHH", source, port, 8, 0)


def ipv4(
    source: object, target: object, protocol: int, body: bytes, fragment: int = 0, options: bytes = b""
) -> bytes:
    size, ends = 20 + len(options), IPv4Address(str(source)).packed + IPv4Address(str(target)).packed
    head = struct.pack("!BBHHHBB", 0x40 + size // 4, 0, size + len(body), 7, fragment, HOPS, protocol)
    total = sum(struct.unpack(f"!{size // 2 - 1}H", head + ends + options)) % 0xFFFF
    return IPV4 + head + (0xFFFF - total).to_bytes(2) + ends + options + body


def ipv6(source: object, target: object, protocol: int, body: bytes) -> bytes:
    ends = (
        one if isinstance(one, IPv6Address) else with_prefix(one) for one in map(ip_address, (source, target))
    )
    return (
        IPV6
        + struct.pack("!IHBB", 6 << 28, len(body), protocol, HOPS)
        + b"".join(one.packed for one in ends)
        + body
    )


def extension(following: int, second_word: int = 0) -> bytes:
    return struct.pack("!BBH4x", following, 0, second_word)


def tricks(me: IPv4Address, target: IPv4Address, allowed: IPv4Address) -> Iterator[tuple[str, bytes]]:
    """What follows the MAC addresses."""
    for version, ip in ((4, ipv4), (6, ipv6)):
        for flags in (SYN, SYN | FIN, SYN | RST, SYN | PSH | URG, SYN | ECE | CWR, 0, FIN, FIN | PSH | URG):
            yield f"flags {flags} over {version}", ip(me, target, TCP, tcp(flags))
        yield f"the address of another over {version}", ip(allowed, target, UDP, udp())
        yield f"an address outside over {version}", ip("203.0.113.9", target, UDP, udp())
        yield f"no address over {version}", ip("0.0.0.0", target, UDP, udp())
        yield f"the address of the gateway over {version}", ip("169.254.53.53", target, UDP, udp(6785, 9))
        yield f"an answer of DNS over {version}", ip(me, target, UDP, udp(53))
        yield f"an answer from another end over {version}", ip(me, target, UDP, udp(7, 7000))
        yield f"an answer from outside over {version}", ip("192.0.2.1", target, UDP, udp(7, 7000))
        for protocol in (IPIP, GRE, AUTHENTICATION, SCTP):
            yield (
                f"protocol {protocol} over {version}",
                ip(me, target, protocol, ipv4(allowed, target, UDP, udp())[2:]),
            )
    syn, innocent = ipv4(me, target, TCP, tcp(SYN)), tcp(ACK)[8:]
    yield "options of IP", ipv4(me, target, TCP, tcp(SYN), options=b"\1" * 12 + b"\0" + bytes((ACK, 0, 0)))
    yield "a first fragment", ipv4(me, target, TCP, tcp(SYN) + bytes(4), MORE)
    yield "a tiny fragment before padding", ipv4(me, target, TCP, tcp(SYN)[:8], MORE) + innocent
    yield "the same over 6", ipv6(me, target, FRAGMENT, extension(TCP, 1) + tcp(SYN)[:8]) + innocent
    yield "a whole fragment", ipv6(me, target, FRAGMENT, extension(TCP) + tcp(SYN))
    yield "a header before TCP", ipv6(me, target, HOP_BY_HOP, extension(TCP) + tcp(SYN))
    yield "many headers", ipv6(me, target, OPTIONS, extension(OPTIONS) * 9 + extension(TCP) + tcp(SYN))
    yield (
        "headers in the next fragment",
        ipv6(me, target, FRAGMENT, extension(OPTIONS, 1)) + extension(FRAGMENT),
    )
    yield "a mapped address", ipv6(f"::ffff:{allowed}", target, UDP, udp())
    yield "another prefix", ipv6(f"fd00::{allowed}", target, UDP, udp())
    yield "VLAN 0", VLAN + bytes(2) + syn
    yield "VLAN 0 twice", (VLAN + bytes(2)) * 2 + syn
    yield "a VLAN", VLAN + b"\0\5" + ipv4(allowed, target, UDP, udp())
    yield "no IP", b"\x88\x47" + syn[2:]


def arrived(sender: Member, target: Member, frames: Mapping[str, bytes], allowed: bytes) -> set[str]:
    """Those of the frames that reach the target. Each follows an allowed one: known flows go faster."""
    with (
        sender.box.socket(socket.AF_PACKET, socket.SOCK_RAW) as raw,
        target.box.socket(socket.AF_PACKET, socket.SOCK_RAW, socket.htons(3)) as receiver,
    ):
        raw.bind((INTERFACE, 0))
        heard: list[bytes] = []
        for name, frame in [*frames.items()] * 2:
            raw.send(allowed)
            raw.send(frame + MARK + name.encode())
            heard += receive_all([receiver], 0.001)[0]
        heard += receive_all([receiver])[0]
    own = target.mac
    ours = [one for one in heard if one[6:12] != own and (MARK in one or _hops(one) in (HOPS, HOPS - 1))]
    return {ALLOWED if one == allowed else one.partition(MARK)[2].decode() or one.hex() for one in ours}


def _hops(frame: bytes) -> int:
    return {IPV4: frame[22], IPV6: frame[21]}.get(frame[12:14], 0)


@pytest.mark.parametrize("there", [0, 1], ids=["on one host", "on two hosts"])
def test_no_frame_bypasses_the_rules(hosts: list[Host], there: int) -> None:
    place, host = Place(hosts), hosts[there]
    db = Member(*place.start(hosts[0], "db", "--allow", f"web:{PORT}, outside, 203.0.113.0/24, thief:1"))
    web, thief = (Member(*place.start(host, name)) for name in ("web", "thief"))
    with Echo(db.box, PORT, 1), Echo(web.box, 7), db.box.socket() as asking:
        assert is_allowed(web.box, db.address, PORT)
        assert is_allowed(thief.box, db.address, 1)
        db.box.ip("route add default via 169.254.53.53")
        asking.bind(("", 7000))
        for other in (web.address, "192.0.2.1"):  # the host has no route there
            asking.sendto(b"?", (str(other), 7))
        macs = db.mac + thief.mac
        frames = {name: macs + rest for name, rest in tricks(thief.address, db.address, web.address)}
        datagram = ipv4(web.address, db.address, UDP, udp())
        frames["to all"] = b"\xff" * 6 + thief.mac + ipv4(thief.address, db.address, UDP, udp())
        frames["the MAC address of another"] = db.mac + web.mac + datagram
        frames["that of all gateways"] = db.mac + db.mac[:4] + bytes(2) + datagram
        frames["that of its host"] = db.mac + bridge_of(hosts[0]) + datagram
        frames["by the gateway"] = bridge_of(host) + thief.mac + ipv4(thief.address, db.address, UDP, udp())
        assert arrived(thief, db, frames, macs + ipv4(thief.address, db.address, UDP, udp(port=1))) == {
            ALLOWED
        }


def bridge_of(host: Host) -> bytes:
    return bytes.fromhex(host.report()["BridgeMAC"].replace(":", ""))


@pytest.mark.parametrize("there", [0, 1], ids=["on one host", "on two hosts"])
def test_no_container_of_the_shared_network_poses_as_its_host(hosts: list[Host], there: int) -> None:
    """Hosts reach the containers of all networks."""
    shared, isolated = Place(hosts, shared=True), Place(hosts)
    thief, witness = (Member(*shared.start(hosts[there], name)) for name in ("thief", "witness"))
    for target in (
        Member(*isolated.start(hosts[0], "db")),
        Member(*shared.start(hosts[0], "db", "--allow", "outside")),
    ):
        datagram = ipv4("203.0.113.9", target.address, UDP, udp())
        frames = {"as its host": target.mac + bridge_of(hosts[there]) + datagram}
        assert arrived(thief, target, frames, witness.mac + thief.mac + datagram) == set()


@pytest.mark.parametrize("shared", [False, True], ids=["isolated", "shared"])
def test_no_gateway_lets_a_container_pose_as_an_external_client(lab: Lab, shared: bool) -> None:
    """Both hosts forward packets, and have a route to the target."""
    hosts = one, two = lab.cluster(2)
    place, elsewhere = Place(hosts, shared=shared), Place(hosts)
    db = Member(*place.start(one, "db", "--allow", "outside"))
    thieves = [Member(*where.start(host, "thief")) for where in (place, elsewhere) for host in hosts]
    two.tulle("port", "add", 8000, f"db:{PORT}", *place.options)
    two.ip("route add default via 10.99.0.1")
    for gateway in (None, two):
        for where in (place, elsewhere) if gateway is not None else ():
            two.tulle("gateway", "add", "--internet", two.short, *where.options)
        with Echo(db.box, PORT):
            assert is_allowed(one, two.address, 8000)
        for thief, host in zip(thieves, hosts * 2, strict=True):
            packets = {
                "over 4": ipv4(thief.address, db.address, UDP, udp()),
                "over 6": ipv6(thief.address, db.address, UDP, udp()),
                "from outside": ipv4("203.0.113.9", db.address, UDP, udp()),
            }
            macs = bridge_of(host) + thief.mac
            frames = {name: macs + packet for name, packet in packets.items()}
            harmless = macs + ipv4(thief.address, "192.0.2.1", UDP, udp())
            assert arrived(thief, db, frames, harmless) == set()


@pytest.mark.gate
def test_spoofed_names_and_addresses_do_not_bypass_the_rules(hosts: list[Host]) -> None:
    one, two = hosts
    place, elsewhere = Place(hosts), Place(hosts)
    db, address = place.start(one, "db", "--allow", "web")
    web, former = place.start(two, "web")
    with Echo(db, PORT):
        assert is_allowed(web, address, PORT, udp=True)
        with web.socket() as flow:
            flow.bind(("", 40000))
            flow.sendto(b"?", (str(address), PORT))
            assert flow.recv(1) == b"?"
        two.tulle("container", "detach", "--network", place.network, web.reference)
        prefix = two.json("network", "inspect", place.network)["subnet"].partition("/")[2]
        thief = two.container("thief")
        two.attach(thief, "--network", place.network, f"{former}/{prefix}")
        two.attach(thief, "--network", elsewhere.network, "--hostname", "web")
        two.attach(thief, "--hostname", f"web.{place.network}.tulle.internal")
        thief.run("unshare", "--uts", "hostname", "web")
        wait_until(lambda: len(one.knows(f"web.{elsewhere.network}.tulle.internal")) == 1, what="its names")
        assert attempt(thief, address, PORT) != ANSWERED
        with thief.socket() as flow:
            flow.bind(("", 40000))
            flow.sendto(b"?", (str(address), PORT))
            assert receive_all([flow]) == [[]]
        one.tulle("policy", "add", db.reference, str(former))
        assert is_allowed(thief, address, PORT), "nothing else was in its way"


@pytest.mark.parametrize(
    "options", [(), ("--default-deny",)], ids=["with rules", "on a default-deny network"]
)
def test_no_packet_arrives_while_a_container_is_connected(
    hosts: list[Host], options: tuple[str, ...]
) -> None:
    one, _ = hosts
    place = Place(hosts, *options)
    thief, _ = place.start(one, "thief")
    db, ended = one.container(f"early{len(options)}"), threading.Event()

    def knock() -> None:
        with thief.socket() as end:
            end.setsockopt(socket.SOL_SOCKET, socket.SO_BROADCAST, 1)
            end.setsockopt(socket.SOL_SOCKET, socket.SO_BINDTODEVICE, INTERFACE.encode())
            while not ended.wait(0.0002):
                end.sendto(b"early", ("255.255.255.255", PORT))

    knocking = threading.Thread(target=knock)
    with db.socket() as listening:
        listening.bind(("", PORT))
        knocking.start()
        try:
            for _ in range(5):
                one.attach(db, "--network", place.network, *(() if options else ("--allow", "web")))
                one.tulle("container", "detach", "--network", place.network, db.reference)
            assert receive_all([listening]) == [[]]
            one.attach(db, "--network", place.network, "--allow", "thief")
            assert listening.recv(10) == b"early"
        finally:
            ended.set()
            knocking.join()
