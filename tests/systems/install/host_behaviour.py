"""Records how a machine behaves, as lines that can be compared."""

import errno
import re
import socket
from collections.abc import Iterator

from e2e.port_clients import CLIENT
from lab.debian import Debian

DESTINATIONS = CLIENT, "192.0.2.80", "10.40.0.80", "2001:db8::80", "fd00:1::80", "127.0.0.1", "::1"
"""A neighbour, the internet, an unused address in the containers' range, the same for IPv6, and the host."""
_NAMES = "localhost $(hostname) _gateway web web.tulle.internal missing.invalid"
_UNITS = "systemctl list-units --all --plain --no-legend --type=service,socket,target | cut -d' ' -f1"
_RELATIONS = "Wants,Requires,BindsTo,PartOf,Triggers,Upholds"
_COUNTERS = re.compile(r"(counter )?packets \d+ bytes \d+")

Fact = tuple[str, str]
"""The aspect, as the manual's table calls it, and one line about it."""


def record(machine: Debian) -> set[Fact]:
    def lines(script: str) -> list[str]:
        return machine.sh(script).stdout.splitlines()

    aspects = {
        "Route lookups": _route_lookups(machine),
        "Connection errors": _connection_errors(machine),
        "Interfaces": lines("ip -brief link | cut -d' ' -f1; ip -oneline address | awk '{print $2, $4}'"),
        "Routing": lines("for ip in 'ip -4' 'ip -6'; do $ip rule; $ip route show table all; done"),
        "Name resolution": lines(
            f"for name in {_NAMES}; do getent ahosts $name | awk -v name=$name '{{print name, $1}}'; done;"
            " cat /etc/resolv.conf /etc/hosts /etc/nsswitch.conf; resolvectl dns; resolvectl domain"
        ),
        "Sysctls": _sysctls(machine),
        "systemd": _units(machine),
        "nftables": _nftables(machine),
        "firewalld, runtime": _firewalld(machine, ""),
        "firewalld, permanent": _firewalld(machine, "--permanent"),
        "Listening ports": lines("ss -Hlntu | awk '{print $1, $5}'"),
        "Docker": lines("docker network ls --format '{{.Name}}'; find /etc/docker -type f"),
    }
    return {(aspect, " ".join(line.split())) for aspect, found in aspects.items() for line in found}


def _family(address: str) -> socket.AddressFamily:
    return socket.AF_INET6 if ":" in address else socket.AF_INET


def _route_lookups(machine: Debian) -> Iterator[str]:
    for address in DESTINATIONS:
        with machine.host.socket(_family(address), socket.SOCK_DGRAM) as udp:
            error = udp.connect_ex((address, 9))
            yield f"{address}: {errno.errorcode[error] if error else udp.getsockname()[0]}"


def _connection_errors(machine: Debian) -> Iterator[str]:
    for address in DESTINATIONS:
        with machine.host.socket(_family(address), socket.SOCK_STREAM) as tcp:
            tcp.settimeout(20)
            yield f"{address}: {errno.errorcode[tcp.connect_ex((address, 9))]}"


def _sysctls(machine: Debian) -> list[str]:
    """Only writable ones: the others are counters. All but ``net`` are shared with the real machine."""
    listed = machine.sh("cd /proc/sys; find net -type f -perm -644 | xargs grep -s . || true").stdout
    return listed.replace("/", ".").splitlines()


def _units(machine: Debian) -> Iterator[str]:
    shown = machine.sh(f"systemctl show --property=Id,{_RELATIONS} -- $({_UNITS})").stdout
    for block in shown.split("\n\n"):
        unit = dict(line.split("=", 1) for line in block.splitlines())
        name = unit.pop("Id")
        if not name.startswith(("systemd-", "modprobe@", "polkit")):  # these are loaded on demand
            yield from (f"{name} {kind} {other}" for kind, others in unit.items() for other in others.split())


def _nftables(machine: Debian) -> Iterator[str]:
    """Each rule with its table and chain. firewalld's table follows from its runtime configuration."""
    table = chain = ""
    for line in map(str.strip, machine.host.run("nft", "list", "ruleset").stdout.splitlines()):
        if line.startswith("table "):
            table, chain = line.partition(" {")[0], ""
        elif line.startswith("chain "):
            chain = line
        if line and table != "table inet firewalld":
            yield f"{table} {chain} {_COUNTERS.sub('', line)}"


def _firewalld(machine: Debian, option: str) -> Iterator[str]:
    section = ""
    listed = machine.sh(f"firewall-cmd {option} --list-all-zones; firewall-cmd {option} --list-all-policies")
    for line in filter(str.strip, listed.stdout.splitlines()):
        if not line[0].isspace():
            section = line.split()[0]
        elif not line.strip().endswith(":"):
            yield f"{section} {line}"
