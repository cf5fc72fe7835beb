"""Loads, saves and restores a ruleset with each firewall tool."""

import re
import shutil
import subprocess
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import NamedTuple

from lab import firewalls, wait_until
from lab.engines import EngineHost
from testlib.firewall_comparison.rulesets import MESH_PORT, Rule, Ruleset
from tulle.host.firewall.foreign import firewalld, protected_tables

_PROGRAMS = {4: "iptables", 6: "ip6tables"}
_PRIVATE = "10.0.0.0/8", "172.16.0.0/12", "192.168.0.0/16"


class Server(NamedTuple):
    """``container``: its Docker container's address. Unless it ``denies``, default denies become accepts."""

    host: EngineHost
    container: str = "192.0.2.1"
    denies: bool = True


class Tool(ABC):
    @abstractmethod
    def load(self, server: Server, ruleset: Ruleset) -> None:
        """Replace the former ruleset."""

    @abstractmethod
    def reload(self, server: Server, ruleset: Ruleset) -> None:
        """Load it from the administrator's files, which have no rules of tulle."""

    @abstractmethod
    def copy(self, source: EngineHost, target: EngineHost) -> None:
        """Save the running firewall, and restore it."""

    def lets_tulle_open_its_port(self, ruleset: Ruleset) -> bool:
        """Otherwise that port must respond as it does without tulle."""
        sources = (
            rule.client for rule in ruleset.input if (rule.verdict, rule.port) == ("accept", MESH_PORT)
        )
        return all(source is None for source in sources)

    def list_rules(self, host: EngineHost) -> str:
        return host.run("sh", "-c", "nft list ruleset; iptables-save; iptables-legacy-save").stdout

    def load_docker_user(self, server: Server, ruleset: Ruleset) -> None:
        rules = ["-m conntrack --ctstate ESTABLISHED -j RETURN", *self._container_rules(server, ruleset)]
        rules += [f"-i eth0 -d {subnet} -j DROP" for subnet in _PRIVATE if ruleset.closes_private]
        lines = ["*filter", ":DOCKER-USER -", *(f"-A DOCKER-USER {rule}" for rule in rules), "COMMIT\n"]
        server.host.run(*self._docker_iptables(), "iptables-restore", "--noflush", text="\n".join(lines))

    def _container_rules(self, server: Server, ruleset: Ruleset) -> list[str]:
        return [f"-d {server.container} {_iptables_rule(rule, 4)}" for rule in ruleset.container]

    def _docker_iptables(self) -> list[str]:
        return ["xtables-nft-multi"]


def _iptables_rule(rule: Rule, version: int) -> str:
    source = f"-s {rule.source(version)} " if rule.source(version) else ""
    port = f"-p {rule.protocol} --dport {rule.port} " if rule.port else ""
    return f"{source}{port}-j {rule.verdict.upper()}"


class Iptables(Tool):
    def __init__(self, *command: str) -> None:
        self._command = list(command)

    def _docker_iptables(self) -> list[str]:
        return super()._docker_iptables() if "legacy" in self._command[-1] else self._command

    def load(self, server: Server, ruleset: Ruleset) -> None:
        """Like an edit of the saved file, this keeps tulle's rules: frequent repairs would be slowed down."""
        self._replace(server, ruleset, "(?i)docker|^-A (INPUT|FORWARD) .*tulle: ")

    def reload(self, server: Server, ruleset: Ruleset) -> None:
        self._replace(server, ruleset, "(?i)^(?!.*tulle: ).*docker")

    def _replace(self, server: Server, ruleset: Ruleset, keep: str) -> None:
        for version, program in _PROGRAMS.items():
            # Docker writes its rules with the installed version, so only that one can read them.
            reader = Path(self._command[-1]).name
            saved = server.host.run(reader, f"{program}-save", "-t", "filter").stdout.splitlines()
            lines = [*filter(re.compile(keep).search, saved), *self._lines(ruleset, version, server.denies)]
            lines.sort(key=lambda line: not line.startswith(":"))
            script = "\n".join(["*filter", *lines, "COMMIT\n"])
            server.host.run(*self._command, f"{program}-restore", "-w", text=script)

    def _lines(self, ruleset: Ruleset, version: int, denies: bool) -> Iterator[str]:
        drop, reject = ("DROP", "REJECT") if denies else ("ACCEPT", "ACCEPT")
        layout = ruleset.layout
        yield from (":LOGDROP -", "-A LOGDROP -m limit --limit 1/hour -j NFLOG", "-A LOGDROP -j DROP")
        yield from ("-A INPUT -i lo -j ACCEPT", "-A INPUT -p ipv6-icmp -j ACCEPT")
        if layout == "oracle" and version == 4:
            yield from (":cloud -", "-A OUTPUT -d 169.254.0.0/16 -j cloud")
            yield from (f"-A cloud -p {protocol} -j REJECT" for protocol in ("tcp", "udp"))
        for base, rules in (("INPUT", ruleset.input), ("FORWARD", ruleset.forward)):
            yield f":{base} {drop if layout in ('policy', 'zone') else 'ACCEPT'}"
            yield f"-A {base} -m conntrack --ctstate ESTABLISHED,RELATED -j ACCEPT"
            chain = f"zone-{base}-{ruleset.seed}" if layout == "zone" else base
            if chain != base:
                yield from (f":{chain} -", f"-A {base} -i eth0 -j {chain}", f"-A {chain} -p icmp -j ACCEPT")
            lines = [_iptables_rule(rule, version) for rule in rules]
            if layout == "log chain":
                lines = [line.replace("DROP", "LOGDROP") for line in (*lines, f"-j {drop}")]
            elif layout == "interface" and base == "INPUT":
                lines = [f"-i eth1 -j {drop}", *lines, f"! -i lo -j {drop}"]
            elif layout == "zone" and base == "FORWARD":  # an allowlist for published ports is explicit
                lines.append("-j REJECT")
            elif layout == "protocols":
                lines += [f"-p udp -j {reject}", f"-p tcp -j {reject}", f"-j {drop}"]
            elif layout == "new":
                lines.append(f"-m state --state NEW -j {reject}")
            elif layout not in ("policy", "none"):
                lines.append(f"-j {reject}")
            yield from (f"-A {chain} {line}" for line in lines)

    def copy(self, source: EngineHost, target: EngineHost) -> None:
        for program in _PROGRAMS.values():
            saved = source.run(*self._command, f"{program}-save", "-t", "filter").stdout
            target.run(*self._command, f"{program}-restore", "-w", text=saved)


def _old_iptables() -> Iptables:
    """Debian 11 has the version of Ubuntu 22.04."""
    names = "iptables", "libxtables12", "libip4tc2", "libip6tc2", "libnftnl11"
    script = Path(__file__).parents[3] / "scripts/unpack-debian"
    unpack = [str(script), "bullseye", "iptables", *(f"{name}/bullseye" for name in names)]
    root = Path(subprocess.check_output(unpack, text=True).strip()).parent
    extensions = next(root.glob("usr/lib/*/xtables"))
    variables = f"LD_LIBRARY_PATH={extensions.parent}", f"XTABLES_LIBDIR={extensions}"
    return Iptables("env", *variables, str(root / "usr/sbin/xtables-nft-multi"))


class Nftables(Tool):
    _EMPTY = "table inet admin; delete table inet admin\n"

    def load(self, server: Server, ruleset: Ruleset) -> None:
        drop, reject = ("drop", "reject") if server.denies else ("accept", "accept")
        policy = drop if ruleset.layout in ("policy", "zone") else "accept"
        chains = [f"chain deny {{ limit rate 1/hour log group 1; {drop}; }}"]
        for hook, rules in (("input", ruleset.input), ("forward", ruleset.forward)):
            endings = {
                "policy": "counter",
                "none": "counter",
                "log chain": "jump deny",
                "protocols": f"meta l4proto {{ tcp, udp }} {reject}; {drop}",
                "interface": f"iifname {{ eth0, eth1 }} {drop}" if hook == "input" else drop,
                "zone": reject if hook == "input" else "reject",
                "new": f"ct state new {reject}",
            }
            lines = [self._rule(rule, version) for rule in rules for version in (4, 6)]
            name, body = f"{hook}{ruleset.seed}", "; ".join([*lines, endings.get(ruleset.layout, reject)])
            if ruleset.layout == "zone":
                chains.append(f"chain zone_{name} {{ meta l4proto icmp accept; {body}; }}")
                body = f"iifname vmap {{ eth0 : jump zone_{name}, eth1 : accept }}"
            chains.append(f"""chain {name} {{ type filter hook {hook} priority 0; policy {policy}
                ct state vmap {{ established : accept, related : accept, invalid : drop }}
                iif lo accept; meta l4proto ipv6-icmp accept; oifname "docker*" accept; {body}; }}""")
        server.host.nft("\n".join([self._EMPTY, "table inet admin {", *chains, "}"]))

    reload = load

    def _rule(self, rule: Rule, version: int) -> str:
        family = "ip" if version == 4 else "ip6"
        source = f"{family} saddr {rule.source(version)} " if rule.source(version) else ""
        return source + (f"{rule.protocol} dport {rule.port} " if rule.port else "") + rule.verdict

    def copy(self, source: EngineHost, target: EngineHost) -> None:
        target.nft(self._EMPTY + source.run("nft", "list", "table", "inet", "admin").stdout)


class Ufw(Iptables):
    """DOCKER-USER calls its rules for routed packets, as with ufw-docker."""

    def __init__(self) -> None:
        super().__init__("xtables-nft-multi")
        self._programs = firewalls.unpack()

    def load(self, server: Server, ruleset: Ruleset) -> None:
        host, place = server.host, server.host.directory / "ufw"
        if not place.exists():
            firewalls.start_ufw(host, self._programs)
        for empty in place.glob("usr/share/ufw/iptables/user*.rules"):
            (place / "etc/ufw" / empty.name).write_text(empty.read_text())
        policy = ("DROP", "REJECT")[ruleset.seed % 2] if server.denies else "ACCEPT"
        defaults = place / "etc/default/ufw"
        defaults.write_text(re.sub("((INPUT|FORWARD)_POLICY)=.*", rf'\1="{policy}"', defaults.read_text()))
        self.reload(server, ruleset)
        commands = [self._rule(rule, version) for rule in ruleset.input for version in (4, 6)]
        commands += [f"route {self._rule(rule, version)}" for rule in ruleset.forward for version in (4, 6)]
        commands += [f"route {self._rule(rule, 4, server.container)}" for rule in ruleset.container]
        for command in dict.fromkeys(commands):
            firewalls.ufw(host, *command.split())

    def _rule(self, rule: Rule, version: int, destination: str = "any") -> str:
        action = {"accept": "allow", "drop": "deny", "reject": "reject"}[rule.verdict]
        port = f" port {rule.port} proto {rule.protocol}" if rule.port else ""
        return f"{action} from {rule.source(version) or 'any'} to {destination}{port}"

    def reload(self, server: Server, ruleset: Ruleset) -> None:
        server.host.run("iptables", "-F", "DOCKER-USER")  # ufw deletes its chains
        firewalls.ufw(server.host, "reload")
        self.load_docker_user(server, ruleset)

    def _container_rules(self, server: Server, ruleset: Ruleset) -> list[str]:
        return ["-j ufw-user-forward"]


class Firewalld(Tool):
    """It has no rules for the clients of forwarded ports, so only the input rules are used."""

    def __init__(self, version_2: Path | None = None) -> None:
        self._programs, self._version_2 = firewalls.unpack(), version_2

    def _zones(self, host: EngineHost) -> Path:
        """The directory with the permanent zones. The first call starts firewalld."""
        zones = host.directory / "firewalld/zones"
        if not zones.exists():
            firewalls.start_firewalld(host, self._programs, self._version_2)
            wait_until(lambda: firewalls.firewall_cmd(host, self._programs, "--state"), interval=1)
            is_protected = firewalld.TABLE in host.inside(protected_tables.read_all)
            assert is_protected == (self._version_2 is not None), "a protected table needs Linux 6.9"
            zones.mkdir(exist_ok=True)
        return zones

    def _target(self, ruleset: Ruleset) -> str:
        return ' target="DROP"' if ruleset.seed % 4 == 3 else ""

    def load(self, server: Server, ruleset: Ruleset) -> None:
        zones = self._zones(server.host)
        target = self._target(ruleset) if server.denies else ' target="ACCEPT"'
        rules = "".join(self._rule(rule, version) for rule in ruleset.input for version in (4, 6))
        interface = '<interface name="eth0"/>' if ruleset.seed % 3 else ""
        (zones / "public.xml").write_text(f"<zone{target}>{interface}{rules}</zone>")
        self.reload(server, ruleset)

    def _rule(self, rule: Rule, version: int) -> str:
        source = f'<source address="{rule.source(version)}"/>' if rule.source(version) else ""
        port = f'<port port="{rule.port}" protocol="{rule.protocol}"/>' if rule.port else ""
        return f'<rule family="ipv{version}">{source}{port}<{rule.verdict}/></rule>'

    def reload(self, server: Server, ruleset: Ruleset) -> None:
        firewalls.firewall_cmd(server.host, self._programs, "--reload")

    def copy(self, source: EngineHost, target: EngineHost) -> None:
        if target is source:
            firewalls.firewall_cmd(source, self._programs, "--runtime-to-permanent")
        else:
            target.nft("flush ruleset\n" + source.run("nft", "list", "table", "inet", "firewalld").stdout)


class ProtectedFirewalld(Firewalld):
    """Version 2 protects its table, so tulle changes its settings through D-Bus."""

    def __init__(self) -> None:
        super().__init__(firewalls.unpack_firewalld_2())

    def lets_tulle_open_its_port(self, ruleset: Ruleset) -> bool:
        """Not if the administrator restricts the senders: see docs/host.md."""
        has_allowlist = any(
            rule.verdict == "accept" and rule.port in (0, MESH_PORT) for rule in ruleset.input
        )
        return not (has_allowlist or self._target(ruleset))

    def list_rules(self, host: EngineHost) -> str:
        """firewalld 2.3 keeps some rules for a removed interface until a reload."""
        zones = firewalls.firewall_cmd(host, self._programs, "--get-active-zones")
        firewalls.firewall_cmd(host, self._programs, "--reload")
        return zones + super().list_rules(host)

    def copy(self, source: EngineHost, target: EngineHost) -> None:
        if target is source:
            super().copy(source, target)
        else:
            shutil.copytree(self._zones(source), self._zones(target), dirs_exist_ok=True)
        firewalls.firewall_cmd(target, self._programs, "--reload")


TOOLS: dict[str, Callable[[], Tool]] = {
    "iptables-1.8.7": _old_iptables,
    "iptables": lambda: Iptables("xtables-nft-multi"),
    "iptables-legacy": lambda: Iptables("xtables-legacy-multi"),
    "nftables": Nftables,
    "ufw": Ufw,
    "firewalld": Firewalld,
    "firewalld-2": ProtectedFirewalld,
}
