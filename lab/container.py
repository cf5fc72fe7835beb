"""A container, as far as the network can tell: a network namespace with a resolver configuration."""

import math
import re
import signal
import socket
import struct
import time
from collections.abc import Callable, Sequence
from ipaddress import IPv4Address, IPv4Interface, IPv6Address
from pathlib import Path

from lab.namespace import NETNS_CONFIGURATION, Namespace, run
from lab.wait import SLOWNESS, wait_until

INTERFACE = "tulle0"
PATIENCE = 20 * SLOWNESS
"""Seconds in which something arrives that must. For what must not arrive, tests wait briefly."""

_PROBE = b"listening?"
_ANSWER = re.compile(r"^\d+ bytes from .*icmp_seq=(\d+)", re.MULTILINE)


class Container(Namespace):
    """Commands run inside by ``ip netns exec``, which also gives them the container's resolv.conf."""

    @property
    def reference(self) -> str:
        """What the command line calls it."""
        return f"netns:{self.name}"

    def _enter(self) -> list[str]:
        return ["ip", "netns", "exec", self.name]

    def addresses(self) -> list[IPv4Interface]:
        """The IPv4 addresses on its interfaces, loopback left out."""
        shown = run(["ip", "-n", self.name, "-o", "-4", "address", "show", "scope", "global"]).stdout
        return [IPv4Interface(found) for found in re.findall(r"inet (\S+)", shown)]

    def pings(
        self, address: object, count: int = 1, wait: float = PATIENCE, size: int = 56, whole: bool = False
    ) -> bool:
        """Whether the address answers; ``whole``: the packet must not be fragmented.

        One answer is waited for as long as ``wait`` seconds, and a question that was lost is asked again, but
        not one that was too big; of several pings one must be answered. Where there must be no answer, give a
        short ``wait``.
        """
        fragments = ["-M", "do"] if whole else []
        command = ["ping", "-n", "-q", "-c", str(count), "-i", "0.2", "-s", str(size), *fragments]
        until = time.monotonic() + wait
        while True:
            left = math.ceil(min(4, max(1, until - time.monotonic())))
            patience = ["-w" if count == 1 else "-W", str(left)]
            done = self.run(*command, *patience, str(address), check=False)
            too_big = whole and "errors" in done.stdout
            if done.returncode == 0 or too_big or time.monotonic() >= until:
                return done.returncode == 0
            time.sleep(0.1)  # without a route it ends at once

    def resolver(self) -> IPv4Address | None:
        """The first name server in its resolv.conf, None when it has no such file of its own."""
        path = NETNS_CONFIGURATION / self.name / "resolv.conf"
        found = re.search(r"^nameserver\s+(\S+)", path.read_text(), re.MULTILINE) if path.exists() else None
        return IPv4Address(found[1]) if found else None

    def resolve(self, name: str) -> list[IPv4Address]:
        """The addresses that a process in the container gets for a name, sorted; empty if there are none."""
        done = self.run("getent", "ahostsv4", name, check=False, timeout=30)
        return sorted({IPv4Address(line.split()[0]) for line in done.stdout.splitlines()})

    def resolve_ipv6(self, name: str) -> list[IPv6Address]:
        """The IPv6 addresses that its DNS server has for a name, sorted."""
        question = ("dig", "+short", "+tries=1", "+time=30", f"@{self.resolver()}", name, "AAAA")
        return sorted(map(IPv6Address, self.run(*question, timeout=40).stdout.split()))

    def join(self, group: str, port: int) -> socket.socket:
        """A socket that receives a multicast group, IPv4 or IPv6, on the container's interface."""
        receiver = self.socket(socket.AF_INET6 if ":" in group else socket.AF_INET)
        receiver.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        if ":" in group:
            receiver.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
        receiver.bind(("", port))
        if ":" in group:
            request = socket.inet_pton(socket.AF_INET6, group) + struct.pack("=I", self.index)
            receiver.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_JOIN_GROUP, request)
        else:
            request = struct.pack("4s4si", socket.inet_aton(group), b"\0" * 4, self.index)
            receiver.setsockopt(socket.IPPROTO_IP, socket.IP_ADD_MEMBERSHIP, request)
        return receiver

    def multicast_sender(self, ipv6: bool = False) -> socket.socket:
        """A socket whose multicast leaves by the container's interface and passes some routers."""
        sender = self.socket(socket.AF_INET6 if ipv6 else socket.AF_INET)
        if ipv6:
            sender.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_MULTICAST_IF, self.index)
            sender.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_MULTICAST_HOPS, 4)
        else:
            sender.setsockopt(socket.IPPROTO_IP, socket.IP_MULTICAST_TTL, 4)
        return sender

    def reaches(self, group: tuple[str, int], *listeners: socket.socket) -> bool:
        """Whether a datagram to the group comes to all of them soon; ``receive_all`` ignores a late one."""
        with self.multicast_sender(ipv6=":" in group[0]) as sender:
            sender.sendto(_PROBE, group)
        return all(_PROBE in _receive(listener, 0.2) for listener in listeners)

    @property
    def index(self) -> int:
        """Of its interface."""
        return self.inside(lambda: socket.if_nametoindex(INTERFACE))

    def ping_stream(self, address: object, log: Path, marker: bytes = b"") -> PingStream:
        """``marker``: up to 16 bytes that each ping contains."""
        return PingStream(self, address, log, marker)


class PingStream:
    """Twenty pings a second until stopped, to see whether traffic is interrupted."""

    def __init__(self, container: Namespace, address: object, log: Path, marker: bytes = b"") -> None:
        self._log = log
        pattern = ["-p", marker.hex()] if marker else []
        command = ["ping", "-n", "-i", "0.05", "-W", "1", *pattern, str(address)]
        with log.open("w") as output:
            self._process = container.start(*command, output=output)

    @property
    def replies(self) -> int:
        """How many answers there have been."""
        return len(_ANSWER.findall(self._log.read_text()))

    @property
    def lost(self) -> int:
        """How many were not answered. Those after the last reply may be in flight, and are ignored."""
        sent, answered = count_replies(self._log.read_text())
        return sent - answered

    def describe_losses(self) -> str:
        """For a failure's message: when the unanswered pings were sent, counted in pings from the start."""
        answered = set(map(int, _ANSWER.findall(self._log.read_text())))
        return f"of {max(answered)} pings, these were lost: {sorted({*range(1, max(answered))} - answered)}"

    def stop(self) -> tuple[int, int]:
        """How many were sent, and how many of them were answered.

        Waits for an answer, and leaves out what was sent after the last one: on a busy machine several pings
        are in flight at any time.
        """
        before = self.replies
        wait_until(lambda: self.replies > before, what="another answer")
        self._process.send_signal(signal.SIGINT)
        self._process.wait(timeout=PATIENCE)
        return count_replies(self._log.read_text())


def count_replies(log: str) -> tuple[int, int]:
    """How many pings were sent until the last answer in what ``ping`` printed, and how many were answered."""
    answered = set(map(int, _ANSWER.findall(log)))
    assert answered, f"ping said:\n{log}"
    return max(answered), len(answered)


def receive_all(
    receivers: Sequence[socket.socket],
    quiet: float = 0.5,
    enough: Callable[[list[bytes]], bool] = lambda heard: True,
) -> list[list[bytes]]:
    """What each socket receives until that is ``enough`` and it has been quiet for that many seconds."""
    heard = [_receive(receiver, quiet, enough) for receiver in receivers]
    return [[payload for payload in payloads if payload != _PROBE] for payloads in heard]


def _receive(
    receiver: socket.socket, quiet: float, enough: Callable[[list[bytes]], bool] = lambda heard: True
) -> list[bytes]:
    payloads: list[bytes] = []
    until = time.monotonic() + PATIENCE
    while True:
        left = 0.0 if enough(payloads) else until - time.monotonic()
        receiver.settimeout(max(quiet, left))
        try:
            payloads.append(receiver.recv(65536))
        except TimeoutError:
            return payloads
