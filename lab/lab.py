"""The lab: hosts, containers and the switch between them, all on one machine, removed at the end."""

import itertools
import os
import secrets
import tempfile
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from functools import partial
from http.client import HTTPException
from ipaddress import IPv4Address, IPv6Address
from pathlib import Path
from types import TracebackType

from lab import machine
from lab.container import Container
from lab.host import Host
from lab.mode import Mode
from lab.namespace import Namespace, run
from lab.reaper import Reaper
from lab.switch import Pair, Switch
from lab.wait import Polling, wait_until

WIREGUARD_PORT = 6786
FAST_PATH = os.environ.get("LAB_FAST_PATH") != "off"
"""With "off", each host has an IPsec policy without effect, so tunnel packets take the regular path."""


def unique_prefix(kind: str = "t") -> str:
    """A prefix for namespaces that no other run on this machine has."""
    return f"{kind}{os.getpid()}{secrets.token_hex(2)}-"


class Lab:
    """Hosts are 10.99.0.1, 10.99.0.2, ... on one switch. Use as a context manager.

    With ``families`` "6" they have IPv6 addresses instead (fd99::1, fd99::2, ...), and with "46" both.
    All names start with ``prefix``. Whatever happens to this process, another (``Reaper``) removes it all.
    """

    default_mode = Mode.README
    """A test file changes it with ``pytestmark = pytest.mark.mode(...)``."""
    forks = False
    """Whether tulle starts from a fork server (``lab.forking``)."""

    def __init__(self, prefix: str | None = None, families: str = "4", mode: Mode | None = None) -> None:
        self.mode = self.default_mode if mode is None else mode
        self.families = families
        self.prefix = prefix or unique_prefix()
        self.directory = Path(tempfile.mkdtemp(prefix=f"tulle-lab-{self.prefix}"))
        self.hosts: list[Host] = []
        self._namespaces: list[Namespace] = []
        self._last_acts: list[Callable[[], None]] = []
        self._reaper = Reaper()
        self._reaper.remember("directory", str(self.directory))
        self.switch = Switch(f"{self.prefix}switch")
        self.adopt(self.switch)

    @classmethod
    def save_cpu(cls) -> None:
        """For all labs of this process. Tests call it, but benchmarks must not: it changes measured times."""
        cls.forks = os.environ.get("LAB_FORK") != "off"
        Polling.max_interval = 0.3

    def __enter__(self) -> Lab:
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None,
                 trace: TracebackType | None) -> None:  # fmt: skip
        self.close()

    def close(self) -> None:
        """End every daemon and remove everything; nothing is left when this returns."""
        while self._last_acts:
            self._last_acts.pop()()
        for namespace in self._namespaces:
            namespace.end()
        self._reaper.finish()

    def at_end(self, act: Callable[[], None]) -> None:
        """Call this before anything is removed."""
        self._last_acts.append(act)

    def adopt(self, namespace: Namespace) -> None:
        """Make a namespace that goes when the lab goes."""
        self._reaper.remember("netns", namespace.name)
        self._namespaces.append(namespace)
        namespace.create()

    def remember_engine(self, name: str) -> None:
        """What a container engine on the host ``name`` starts must go when the lab goes."""
        self._reaper.remember("engine", name)

    def host[H: Host = Host](
        self,
        short: str | None = None,
        mtu: int = 1500,
        plugged: bool = True,
        kind: type[H] = Host,  # type: ignore[assignment]  # https://github.com/python/mypy/issues/3737
        families: str = "",
    ) -> H:
        """A new host on the switch (or without a link, for ``Nat.host``), without a daemon."""
        number = len(self.hosts) + 1
        both: dict[str, IPv4Address | IPv6Address] = {
            "4": IPv4Address("10.99.0.0") + number,
            "6": IPv6Address("fd99::") + number,
        }
        addresses = [both[family] for family in families or self.families]
        short = short or f"h{number}"
        directory = self.directory / short
        directory.mkdir()
        host = kind(self, short, number, addresses[0], directory)
        host.further_addresses = addresses[1:]
        self.adopt(host)
        if Mode.NO_WIREGUARD in self.mode and machine.has_link_kind("wireguard"):
            occupant = host.socket()
            self.at_end(occupant.close)
            occupant.bind(("", WIREGUARD_PORT))
        if not FAST_PATH:
            for anywhere in ("0.0.0.0/0", "::/0"):
                host.ip(f"xfrm policy add src {anywhere} dst {anywhere} proto udp dport 6784 dir out")
        if plugged:
            self.switch.plug(host, "eth0", host.switch_port, mtu)
            for address in addresses:
                is_ipv4 = address.version == 4
                host.ip(f"address add {address}/{24 if is_ipv4 else 64} dev eth0" + " nodad" * (not is_ipv4))
        self.hosts.append(host)
        return host

    def container(self, short: str) -> Container:
        """A new container that is named after the lab alone, not after a host."""
        made = Container(self.prefix + short)
        self.adopt(made)
        return made

    def make_hosts(self, count: int) -> list[Host]:
        return [self.host() for _ in range(count)]

    def cluster(self, count: int, *arguments: object) -> list[Host]:
        """New hosts in one cluster; the arguments are for ``launch``."""
        hosts = self.make_hosts(count)
        self.form_cluster(hosts, *arguments)
        return hosts

    def form_cluster(self, hosts: Sequence[Host], *arguments: object) -> None:
        """Start the daemons, which join through the first host; the arguments are for ``launch``.

        As in the README, each joins with its own token, unless the mode or the arguments rule that out.
        """
        first, *others = hosts
        first.begin_launch(*arguments)
        for host in others:
            token = first.invite() if host.needs_credentials(arguments) else None
            host.begin_launch(*arguments, first, token=token)
        for host in hosts:
            host.wait_ready()
        self.wait_connected(hosts)

    def wait_connected(self, hosts: Sequence[Host], timeout: float = 40) -> None:
        """Until every one of these hosts has an established connection to every other one."""
        for host in hosts:
            wait_until(partial(self.sees_all, host, hosts), timeout, f"{host.short} is connected to all")

    @staticmethod
    def sees_all(host: Host, hosts: Sequence[Host]) -> bool:
        lines = host.view("connections").splitlines()
        established = [line for line in lines if " established " in f" {line} "]
        if Mode.KERNEL_PATH in host.mode:
            established = [line for line in established if {"fastdp", "wireguard"} & set(line.split())]
        missing = [
            other.short
            for other in hosts
            if other is not host and not any(other.short in line for line in established)
        ]
        assert not missing, f"{host.short} lacks {missing}:\n" + "\n".join(lines)
        if machine.requires_wireguard() and all(other.should_use_wireguard for other in hosts):
            among_hosts = [line for line in established if any(f"({one.short})" in line for one in hosts)]
            fallbacks = [line for line in among_hosts if {"encrypted", "sleeve"} <= set(line.split())]
            assert not fallbacks, f"{host.short} does not use WireGuard: {fallbacks}"
        return True

    # --- faults ------------------------------------------------------------------------------------------

    def partition(self, *sides: Iterable[Host], families: str = "46") -> None:
        """From now on hosts of different sides cannot exchange a packet, over these families; replaces the
        partition there was.
        """
        groups = [tuple(side) for side in sides]
        self.switch.cut(
            pair
            for here, there in itertools.permutations(groups, 2)
            for one in here
            for other in there
            for pair in _paths(one, other)
            if str(pair[0].version) in families
        )

    def cut(self, one: Host, other: Host, both_ways: bool = True) -> None:
        """Drop all packets from one host to another (and back); replaces the cuts there were."""
        self.switch.cut([*_paths(one, other), *(_paths(other, one) if both_ways else ())])

    def heal(self) -> None:
        """Undo partitions and cuts."""
        self.switch.cut([])

    def small_state(self, host: Host, kilobytes: int) -> None:
        """Put a host's state directory on a file system of that size, to fill it up or make it read-only."""
        host.state.mkdir()
        self._reaper.remember("mount", str(host.state))
        run(["mount", "-t", "tmpfs", "-o", f"size={kilobytes}k,mode=0700", "tulle-lab", host.state])

    def router(self, short: str, outside: int, inside: str, nat: str = "", mtu: int = 1500) -> Router:
        """A router with the outside address 10.99.0.``outside`` and a network of its own behind it."""
        router = Router(f"{self.prefix}{short}")
        self.adopt(router)
        self.switch.plug(router, "outside", f"r{outside}", mtu)
        behind = Switch(f"{self.prefix}{short}-lan")
        self.adopt(behind)
        behind.plug(router, "inside", "router")
        router.configure(IPv4Address("10.99.0.0") + outside, inside, nat)
        router.behind = behind
        return router

    def logs(self) -> str:
        """The ends of what the daemons logged, and the problems in their status, for a failed test."""
        parts = []
        for host in self.hosts:
            for log in (host.log, host.state / "tulle.log"):
                if log.exists():
                    lines = log.read_text(errors="replace").splitlines()[-60:]
                    parts.append("\n".join((f"--- {host.short} ({host.address})", *lines)))
            with suppress(OSError, HTTPException):  # many tests end daemons
                parts.append(host.http("GET", "/status", timeout=3)[1].partition("Version:")[0].rstrip())
        return "\n".join(parts)


def _paths(one: Host, other: Host) -> list[Pair]:
    """The pairs of addresses with which one host sends to the other."""
    pairs = itertools.product(one.addresses, other.addresses)
    return [pair for pair in pairs if pair[0].version == pair[1].version]  # type: ignore[misc]


class Router(Namespace):
    """Routes between the switch and a network of its own, with or without address translation."""

    behind: Switch

    def configure(self, outside: IPv4Address, inside: str, nat: str) -> None:
        """``inside``: its address with prefix there; ``nat``: what nftables does to outgoing packets."""
        self.ip(f"address add {outside}/24 dev outside", f"address add {inside} dev inside")
        self.run("sysctl", "-q", "-w", "net.ipv4.ip_forward=1")
        if nat:
            self.nft(
                "table ip nat { chain post { type nat hook postrouting priority 100; "
                f'oifname "outside" {nat}; }}; }}'
            )
