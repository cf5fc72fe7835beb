"""One server with a container on Docker's bridge and one on tulle, behind the same firewall.

What works on the bridge must work on tulle or be in ``status``, and a working host must have no problem.
"""

import re
import socket
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from functools import partial
from ipaddress import IPv4Address
from itertools import product
from pathlib import Path
from typing import NamedTuple

from lab import Lab, wait_until
from lab.engines import Engine
from lab.namespace import Namespace
from lab.reach import Echo
from testlib.firewall_comparison import hardening, rulesets
from testlib.firewall_comparison.site import wait_until_seen
from testlib.firewall_comparison.tools import TOOLS, Server
from tulle.host.netlink.own_interfaces import DEFAULT_RESOLVER
from tulle.host.probes import packets
from tulle.networks.ipv6 import with_prefix
from tulle.problems import Code

SERVER, CLIENT, INTERNET = "198.51.100.1", "198.51.100.2", "203.0.113.80"
EXECUTABLES = {"iptables": "xtables-nft-multi", "iptables-legacy": "xtables-legacy-multi", "nftables": ""}
SERVER_6, CLIENT_6, INTERNET_6 = "2001:db8:1::1", "2001:db8:1::2", "2001:db8:2::80"
_BRIDGE_6 = "2001:db8:3::/64"
_PORTS = {"tulle": 8081, "bridge": 8082}
_WAIT = 0.2
"""Seconds for each attempt. A late reply only repeats the comparison."""
_OF_OUTCOME = {str(Code.PACKETS_LOST), str(Code.PACKETS_FILTERED)}
_WORDS = {
    "egress": re.compile("external networks"),
    "published port": re.compile("published ports"),
    "from the host": re.compile("this host's connections|replies to this host"),
}


class Flow(NamedTuple):
    traffic: str
    version: int
    protocol: str

    def is_named_by(self, problem: dict[str, str]) -> bool:
        """Whether the outcome check reports this kind of traffic, for this IP version."""
        return (
            problem["Code"] in _OF_OUTCOME
            and _WORDS[self.traffic].search(problem["Text"]) is not None
            and ("over IPv6" in problem["Text"]) == (self.version == 6)
        )


PATHS = {Flow(*each) for each in product(_WORDS, (4, 6), ("tcp", "udp"))}


def _echoes(end: socket.socket, server: tuple[str, int]) -> bool:
    """Twice, because only the later packets of a UDP flow have a connection mark."""
    with end:
        end.settimeout(_WAIT)
        try:
            end.connect(server)
            return all(end.send(b"?") and end.recv(1) for _ in range(2))
        except OSError:
            return False


class _DockerContainer(Namespace):
    def __init__(self, engine: Engine, network: str, *options: str) -> None:
        super().__init__(f"on-{network}")
        engine.run(self.name, "sleep", "1d", options=["--network", network, *options])
        described = engine.inspect(self.name)
        self._pid = described["State"]["Pid"]
        endpoint = described["NetworkSettings"]["Networks"][network]
        ipv4 = endpoint["IPAddress"]
        self.addresses = {4: ipv4, 6: endpoint["GlobalIPv6Address"] or str(with_prefix(IPv4Address(ipv4)))}

    @property
    def path(self) -> Path:
        return Path(f"/proc/{self._pid}/ns/net")


class HardenedSite:
    def __init__(self, lab: Lab, stack: ExitStack) -> None:
        engine = Engine(lab)
        engine.options += ["--ipv6", f"--fixed-cidr-v6={_BRIDGE_6}", "--experimental", "--ip6tables"]
        self.host, self._client = engine.host, lab.host("client")
        self._client.ip(f"address add {CLIENT}/24 dev eth0", f"address add {INTERNET}/32 dev lo")
        self._client.ip(*(f"address add {address}/64 dev eth0 nodad" for address in (CLIENT_6, INTERNET_6)))
        for server, internet in ((SERVER, INTERNET), (SERVER_6, INTERNET_6)):
            self._client.ip(f"route add {server} dev eth0 src {internet}")  # the source of UDP replies
        self.host.ip(f"address add {SERVER}/24 dev eth0", f"route replace default via {CLIENT}")
        self.host.ip(f"address add {SERVER_6}/64 dev eth0 nodad", f"route replace ::/0 via {CLIENT_6}")
        engine.begin_start()
        engine.wait_ready()
        self.host.launch("--container-ipv6=always")
        engine.wait_network()
        own, dockers = (f"{port}:80" for port in _PORTS.values())
        self._containers = {
            "tulle": _DockerContainer(engine, "tulle", "--label", f"tulle.publish={own},{own}/udp"),
            "bridge": _DockerContainer(engine, "bridge", "-p", dockers, "-p", f"{dockers}/udp"),
        }
        self._probes = stack.enter_context(ThreadPoolExecutor(len(PATHS)))
        for place in (self._client, *self._containers.values()):
            stack.enter_context(Echo(place, 80))
        self.results = Counter[str]()
        for network in self._containers:
            wait_until(partial(self._all_work, network), 60, f"all paths work on {network}")

    def _all_work(self, network: str) -> bool:
        broken = PATHS - self.working(network)
        assert not broken, broken
        return True

    def working(self, network: str) -> set[Flow]:
        container, probes = self._containers[network], {}
        for flow in PATHS:
            client, addresses, port = {
                "egress": (container, {4: INTERNET, 6: INTERNET_6}, 80),
                "published port": (self._client, {4: SERVER, 6: SERVER_6}, _PORTS[network]),
                "from the host": (self.host, container.addresses, 80),
            }[flow.traffic]
            family = socket.AF_INET if flow.version == 4 else socket.AF_INET6
            end = client.socket(family, socket.SOCK_STREAM if flow.protocol == "tcp" else socket.SOCK_DGRAM)
            probes[flow] = self._probes.submit(_echoes, end, (addresses[flow.version], port))
        return {flow for flow, probe in probes.items() if probe.result()}

    def compare(self, tool: str, seed: int) -> str:
        """Load a random firewall, and for every third seed save and load it. Returns what is wrong."""
        host, executable, extras = self.host, EXECUTABLES[tool], hardening.generate(seed)
        ruleset = rulesets.generate(seed)._replace(input=[])
        TOOLS[tool]().load(Server(host), ruleset)
        if executable:
            hardening.with_iptables(host, executable, extras, "-I")
        else:
            hardening.with_nft(host, extras, seed)
        wait_until_seen(host)
        if seed % 3 == 0:
            self._save_and_load(tool)
        try:
            # A zone rejects the clients of published ports explicitly, and Docker's rules bypass it.
            may_break = ruleset.layout == "zone" or any(extra.may_break for extra in extras)
            self.results[wait_until(lambda: self._result(may_break), 20, f"seed {seed}", 0.05)] += 1
        except AssertionError as difference:
            return f"{difference}: {[extra[:3] for extra in extras]}"
        finally:
            if executable:
                hardening.with_iptables(host, executable, extras, "-D")
        return ""

    def _save_and_load(self, tool: str) -> None:
        if executable := EXECUTABLES[tool]:
            for program in ("iptables", "ip6tables"):
                saved = self.host.run(executable, f"{program}-save").stdout
                self.host.run(executable, f"{program}-restore", "-w", text=saved)
        else:
            TOOLS[tool]().copy(self.host, self.host)
        wait_until_seen(self.host)

    def _result(self, may_break: bool) -> str:
        working = self.working("tulle")
        problems = self.host.report()["Problems"]
        alarms = [
            each["Text"] for each in problems if each["Severity"] != "info" or each["Code"] in _OF_OUTCOME
        ]
        if working == PATHS:
            assert not (alarms and self._resolves()), f"false alarm: {alarms}"
            return "works"
        if not (broken := self.working("bridge") - working):
            return "fails on the bridge too"
        assert may_break, f"{broken} should work"
        silent = sorted(tuple(flow) for flow in broken if not any(map(flow.is_named_by, problems)))
        assert not silent, f"{silent} is not reported by {alarms}"
        return "reported"

    def _resolves(self) -> bool:
        query = str(DEFAULT_RESOLVER), "on-tulle.tulle.internal.", 1.0
        return bool(self._containers["tulle"].inside(lambda: packets.look_up(*query)))
