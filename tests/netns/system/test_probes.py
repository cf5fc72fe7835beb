"""What `tulle trace` reads from the kernel: who listens on a port, and which firewall rules drop packets."""

import errno
import os
import resource
import shutil
import socket
from collections.abc import Iterator
from contextlib import ExitStack
from ipaddress import IPv4Address, IPv6Address
from pathlib import Path
from unittest.mock import Mock

import pytest

from lab import wait_until
from lab.namespace import Namespace
from lab.wait import freeze
from tulle.host.firewall.foreign.drops import find_drops
from tulle.host.probes.listeners import Listener, find_listeners, taken_ports
from tulle.host.probes.packets import connect, ping
from tulle.host.probes.paused import is_paused
from tulle.host.probes.sightings import watch

ANY, LOCAL = IPv4Address("0.0.0.0"), IPv4Address("127.0.0.1")


@pytest.fixture
def box(host: Namespace) -> Iterator[Namespace]:
    yield host
    host.end()


def listen(box: Namespace, address: str, kind: int = socket.SOCK_STREAM, only_ipv6: int = 0) -> socket.socket:
    made = box.socket(socket.AF_INET6 if ":" in address else socket.AF_INET, kind)
    if ":" in address:
        made.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, only_ipv6)
    made.bind((address, 0))
    if kind == socket.SOCK_STREAM:
        made.listen(0)
    return made


@pytest.mark.parametrize(
    ("address", "only_ipv6", "found"),
    [
        ("0.0.0.0", 0, ANY),
        ("127.0.0.1", 0, LOCAL),
        ("::", 0, ANY),
        ("::", 1, IPv6Address("::")),
        ("::ffff:127.0.0.1", 0, LOCAL),
    ],
)
@pytest.mark.parametrize("kind", [socket.SOCK_STREAM, socket.SOCK_DGRAM])
def test_listeners_have_the_addresses_at_which_ipv4_reaches_them(
    box: Namespace, address: str, only_ipv6: int, found: IPv4Address | IPv6Address, kind: int
) -> None:
    udp = kind == socket.SOCK_DGRAM
    with listen(box, address, kind, only_ipv6) as server:
        port = server.getsockname()[1]
        assert box.inside(lambda: find_listeners(port, udp)) == [Listener(found, False, address == "::")]
        assert box.inside(lambda: find_listeners(port, not udp)) == []


def test_a_process_that_accepts_no_connection(box: Namespace) -> None:
    with listen(box, "0.0.0.0") as server:
        port = server.getsockname()[1]
        waiting = []
        for _ in range(2):
            waiting.append(client := box.socket(kind=socket.SOCK_STREAM))
            client.setblocking(False)
            client.connect_ex(("127.0.0.1", port))
        assert box.inside(lambda: find_listeners(port, False)) == [Listener(ANY, True)]
        assert box.inside(lambda: connect(LOCAL, port, False, 0.5)) == "silent"
        for client in waiting:
            client.close()


def test_only_chains_that_drop_packets_now_are_reported(box: Namespace) -> None:
    box.nft("""table ip filter {
        chain COMPANY { udp dport 9 counter drop; }
        chain UNUSED { udp dport 10 counter drop; }
        chain INPUT { type filter hook input priority 0; jump COMPANY; jump UNUSED; }
    }
    table inet other { chain uncounted { type filter hook input priority 1; udp dport 11 drop; }; }
    table netdev early {
        chain arriving { type filter hook ingress device lo priority 0; udp dport 13 drop; }
    }
    table inet tulle { chain ours { type filter hook input priority 2; udp dport 12 drop; }; }""")
    flood = "import socket,time\ns=socket.socket(socket.AF_INET,socket.SOCK_DGRAM)\n" + (
        "while True: s.sendto(b'',('127.0.0.1',9)); time.sleep(0.02)"
    )
    box.start("python3", "-c", flood)
    expected = ["inet other uncounted", "ip filter COMPANY", "netdev early arriving"]
    wait_until(lambda: box.inside(lambda: find_drops(0.3)) == expected, what="the chains that drop")


def test_frozen_processes_are_detected(box: Namespace, tmp_path: Path) -> None:
    """Also one whose name the kernel has cut inside a letter."""
    assert not box.inside(is_paused)
    shutil.copy("/bin/sleep", tmp_path / ("\u0436" * 10))
    program = box.start(tmp_path / ("\u0436" * 10), "100")
    wait_until(lambda: program.pid in box.pids(), what="it is inside")
    wait_until(lambda: Path(f"/proc/{program.pid}/exe").resolve().parent == tmp_path, what="it has its name")
    assert not box.inside(is_paused)
    freeze(program)
    wait_until(lambda: box.inside(is_paused), what="it stands still")
    box.start("sleep", "100")
    wait_until(lambda: not box.inside(is_paused), what="another process runs")


@pytest.mark.parametrize("address", ["0.0.0.0", "127.0.0.1", "::", "::1", "::ffff:127.0.0.1"])
@pytest.mark.parametrize("kind", [socket.SOCK_STREAM, socket.SOCK_DGRAM])
def test_a_kernel_without_sock_diag_has_the_same_listeners(
    box: Namespace, monkeypatch: pytest.MonkeyPatch, address: str, kind: int
) -> None:
    udp = kind == socket.SOCK_DGRAM
    with listen(box, address, kind, 0) as server:
        port = server.getsockname()[1]
        expected = box.inside(lambda: (find_listeners(port, udp), taken_ports(udp)))
        missing = Mock(side_effect=OSError(errno.ENOENT, "no such module"))
        monkeypatch.setattr("tulle.host.probes.listeners.NetlinkSocket", missing)
        assert box.inside(lambda: (find_listeners(port, udp), taken_ports(udp))) == expected
        assert port in expected[1]


def test_probes_work_in_a_daemon_with_many_descriptors(box: Namespace) -> None:
    box.ip("link set lo up")
    with ExitStack() as opened:
        limits = resource.getrlimit(resource.RLIMIT_NOFILE)
        resource.setrlimit(resource.RLIMIT_NOFILE, (limits[1], limits[1]))
        opened.callback(resource.setrlimit, resource.RLIMIT_NOFILE, limits)
        for _ in range(1024):
            opened.callback(os.close, os.open(os.devnull, os.O_RDONLY))
        assert box.inside(lambda: ping(LOCAL, 0, 30)).answered
        assert box.inside(lambda: connect(LOCAL, 9, True, 30)) == "closed"
        assert not box.inside(lambda: watch(LOCAL, LOCAL, 0))
