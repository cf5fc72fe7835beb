"""One server with a container on Docker's bridge and one on tulle, behind the same firewall.

What works on the bridge must work on tulle or be in ``status``, and a working host must have no problem.
"""

from collections import Counter
from contextlib import ExitStack
from pathlib import Path

from lab import Lab, wait_until
from lab.engines import Engine, engines
from lab.namespace import Namespace
from lab.reach import ANSWERED, Echo, attempt
from testlib.firewall_comparison import hardening, rulesets
from testlib.firewall_comparison.site import wait_until_seen
from testlib.firewall_comparison.tools import TOOLS, Server
from tulle.host.netlink.own_interfaces import DEFAULT_RESOLVER
from tulle.host.probes import packets
from tulle.problems import Code

SERVER, CLIENT, INTERNET = "198.51.100.1", "198.51.100.2", "203.0.113.80"
EXECUTABLES = {"iptables": "xtables-nft-multi", "iptables-legacy": "xtables-legacy-multi", "nftables": ""}
PATHS = {"egress", "published port", "from the host"}
_PORTS = {"tulle": 8081, "bridge": 8082}
_WAIT = 0.15
"""Seconds for each attempt. A late reply only repeats the comparison."""
_OF_OUTCOME = {str(Code.PACKETS_LOST), str(Code.PACKETS_FILTERED)}
_REPORTS = {*_OF_OUTCOME, str(Code.REPAIR_FAILED)}
"""That error names a rule that drops frames on the bridge, before they reach the IP stack."""


class _DockerContainer(Namespace):
    def __init__(self, engine: Engine, network: str, *options: str) -> None:
        super().__init__(f"on-{network}")
        engine.run(self.name, "sleep", "1d", options=["--network", network, *options])
        described = engine.inspect(self.name)
        self._pid = described["State"]["Pid"]
        self.address = described["NetworkSettings"]["Networks"][network]["IPAddress"]

    @property
    def path(self) -> Path:
        return Path(f"/proc/{self._pid}/ns/net")


class HardenedSite:
    def __init__(self, lab: Lab, stack: ExitStack) -> None:
        (engine,) = engines(lab, 1)
        self.host, self._client = engine.host, lab.host("client")
        self._client.ip(f"address add {CLIENT}/24 dev eth0", f"address add {INTERNET}/32 dev lo")
        self.host.ip(f"address add {SERVER}/24 dev eth0", f"route replace default via {CLIENT}")
        self.host.launch()
        engine.wait_network()
        self._containers = {
            "tulle": _DockerContainer(engine, "tulle", "--label", f"tulle.publish={_PORTS['tulle']}:80"),
            "bridge": _DockerContainer(engine, "bridge", "-p", f"{_PORTS['bridge']}:80"),
        }
        for place in (self._client, *self._containers.values()):
            stack.enter_context(Echo(place, 80))
        self.results = Counter[str]()
        wait_until(lambda: self.working("tulle") == self.working("bridge") == PATHS, 60, "all paths work")

    def working(self, network: str) -> set[str]:
        container = self._containers[network]
        paths = {
            "egress": (container, INTERNET, 80),
            "published port": (self._client, SERVER, _PORTS[network]),
            "from the host": (self.host, container.address, 80),
        }
        return {name for name, ends in paths.items() if attempt(*ends, wait=_WAIT) == ANSWERED}

    def compare(self, tool: str, seed: int) -> str:
        """Load a random firewall, and for every third seed save and load it. Returns what is wrong."""
        host, executable, extras = self.host, EXECUTABLES[tool], hardening.generate(seed)
        TOOLS[tool]().load(Server(host), rulesets.generate(seed)._replace(input=[]))
        if executable:
            hardening.with_iptables(host, executable, extras, "-I")
        else:
            hardening.with_nft(host, extras, seed)
        wait_until_seen(host)
        if seed % 3 == 0:
            self._save_and_load(tool)
        try:
            may_break = any(extra.may_break for extra in extras)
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
        assert any(each["Code"] in _REPORTS for each in problems), f"{broken} is not reported"
        return "reported"

    def _resolves(self) -> bool:
        query = str(DEFAULT_RESOLVER), "on-tulle.tulle.internal.", 1.0
        return bool(self._containers["tulle"].inside(lambda: packets.look_up(*query)))
