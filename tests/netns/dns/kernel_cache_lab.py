"""The kernel's DNS cache beside the daemon's resolver. The eBPF program runs on single frames."""

import ctypes
import struct
from ipaddress import IPv4Address, IPv4Interface
from random import Random
from typing import Any

from tulle.core.dns.kernel_cache import KernelCache
from tulle.datapath.checksum import checksum
from tulle.host.bpf import layout
from tulle.host.bpf.libbpf import TestRun, libbpf
from tulle.host.bpf.loader import BpfObject
from tulle.host.bpf.map import Layout, Map
from tulle.host.fast_path.controller import unusable_programs
from tulle.host.firewall.ruleset import REDIRECTED_DNS
from tulle.host.maps.dns_cache import DnsCacheMaps
from tulle.mesh.peername import PeerName
from tulle.names.nameserver import Nameserver
from tulle.names.network_answers import NetworkAnswers
from tulle.networks.endpoints import Container, Endpoint
from tulle.networks.network import Network

HERE = PeerName(1)
RESOLVER, SOURCE_PORT = IPv4Address("169.254.53.53"), 40000
BRIDGE_MAC, CLIENT_MAC = bytes.fromhex("020000000001"), bytes.fromhex("020000000002")
VETH = 1
"""The kernel's test runs have the ifindex of the loopback interface."""
PAYLOAD = 42
"""The offset of the DNS message in a frame."""
_TC_ACT_REDIRECT = 7


def frame(source: IPv4Address, destination: IPv4Address, ports: tuple[int, int], payload: bytes) -> bytes:
    """A UDP packet in an Ethernet frame, from a container or from the resolver."""
    head, ends = (
        struct.pack("!BBHHHBB", 0x45, 0, 28 + len(payload), 0, 0, 64, 17),
        source.packed + destination.packed,
    )
    macs = CLIENT_MAC + BRIDGE_MAC if source == RESOLVER else BRIDGE_MAC + CLIENT_MAC
    udp = struct.pack("!HHHH", *ports, 8 + len(payload), 0)
    return macs + b"\x08\0" + head + checksum(head + ends).to_bytes(2) + ends + udp + payload


def query_frame(client: IPv4Address, query: bytes) -> bytes:
    return frame(client, RESOLVER, (SOURCE_PORT, REDIRECTED_DNS), query)


def endpoint(address: IPv4Address, index: int = VETH) -> Endpoint:
    interface = IPv4Interface((address, 24))
    network = Network(name="any", subnet=str(interface.network))
    return Endpoint(Container("", "id", "id"), network, (interface,), "", "", "veth", index)


class Program:
    """``from_container`` and its maps. Call ``close``."""

    def __init__(self) -> None:
        self.object = BpfObject()
        self.object.leave_out(unusable_programs())
        self.object.load({})
        self._opened: list[Map[Any, Any]] = []
        config = layout.Config(vx_if=1, resolver=RESOLVER.packed, bridge=BRIDGE_MAC, bypass=1)
        self.open(layout.CONFIG).set(0, config)
        self.maps = DnsCacheMaps(self.open)

    def open(self, kind: Layout[Any, Any]) -> Map[Any, Any]:
        self._opened.append(self.object.map(kind))
        return self._opened[-1]

    def close(self) -> None:
        for opened in self._opened:
            opened.close()
        self.object.close()

    def run(self, sent: bytes) -> tuple[bool, bytes]:
        """Whether the program returns the frame to the container, and the frame afterwards."""
        out = ctypes.create_string_buffer(4096)
        run = TestRun(sz=ctypes.sizeof(TestRun), data_in=sent, data_size_in=len(sent))
        run.data_out, run.data_size_out = ctypes.addressof(out), len(out)
        libbpf().call("bpf_prog_test_run_opts", self.object.program("from_container"), ctypes.byref(run))
        return run.retval == _TC_ACT_REDIRECT, out.raw[: run.data_size_out]

    def ask(self, client: IPv4Address, query: bytes) -> bytes | None:
        """The kernel's reply; None if the query goes to the daemon."""
        is_answered, reply = self.run(sent := query_frame(client, query))
        if not is_answered:
            assert reply[6:] == sent[6:], "only the destination MAC address may change"
            return None
        assert reply == frame(RESOLVER, client, (REDIRECTED_DNS, SOURCE_PORT), reply[PAYLOAD:])
        return reply[PAYLOAD:]


class Daemon:
    """The parts of a daemon that answer redirected queries. Set the views, and then start the ``cache``."""

    def __init__(self, program: Program, clients: list[IPv4Address]) -> None:
        self.names = Nameserver(HERE, "tulle.internal")
        self.answers = NetworkAnswers(self.names, 1, Random(1), first=True)
        self.endpoints = {client: endpoint(client) for client in clients}
        self.cache = KernelCache(lambda: program.maps, self.answers, self.names, self.endpoints.get)

    def ask(self, client: IPv4Address, query: bytes) -> bytes | None:
        """As the daemon's socket does. None if the daemon would forward the query, or hold it back."""
        reply = self.answers.answer_udp(query, client.packed)
        if not isinstance(reply, bytes):
            return None
        if not reply[3] & 15:
            self.cache.remember(client, query)
        return reply

    def renew(self) -> None:
        """What happens a moment after each change, and at the latest when the daemon stops."""
        self.cache.stop()


def in_order(reply: bytes | None) -> tuple[bytes, list[bytes], bytes] | None:
    """A reply's bytes before its address records, those records in sorted order, and the rest."""
    if reply is None:
        return None
    start = reply.index(0, 12) + 5
    size = 28 if reply[start - 3] == 28 else 16
    end = start + size * reply[7]
    return reply[:start], sorted(reply[at : at + size] for at in range(start, end, size)), reply[end:]
