"""What the successful tulle commands have done, by the manual. No restart, reboot or upgrade changes it."""

from collections import defaultdict
from collections.abc import Sequence

from stress.operations.installed.sites import OWNERS, PRIVATE

COMMAND_PORTS = (8005, 8006)
"""For ``port add``. ``--published-ports`` in ``OPTIONS`` excludes the second."""
METRICS_PORT = 6782
OPTIONS = {"metrics-addr": f"0.0.0.0:{METRICS_PORT}", "published-ports": "8001-8005"}


class Effects:
    def __init__(self) -> None:
        self.specified: defaultdict[str, set[str]] = defaultdict(set)
        """By host: addresses that the operator has chosen, and so must keep up to date."""
        self.seeds: defaultdict[str, set[str]] = defaultdict(set)
        """By host: the address through which it has joined."""
        self.forgotten: defaultdict[str, set[str]] = defaultdict(set)
        self.preferred = ""
        """The address that h1 or h2 has last specified for the other; empty if the manual leaves it open."""
        self.options: defaultdict[str, set[str]] = defaultdict(set)
        self.ports: dict[int, str] = {}
        self.gateways: list[str] = []
        self.has_lost_gateway = False
        """Whether the setting lists a former member. A new host with its name does not replace it."""
        self.records: defaultdict[str, set[tuple[str, str]]] = defaultdict(set)
        """By DNS name: the hosts that have added it, and their addresses for it."""
        self.drained: set[str] = set()

    @property
    def has_gateway_setting(self) -> bool:
        return bool(self.gateways) or self.has_lost_gateway

    def note(self, host: str, arguments: Sequence[str]) -> None:
        match arguments:
            case ["host", "connect", address]:
                self.specified[host].add(address)
                self.forgotten[host].discard(address)
                if {host, OWNERS[address]} == set(PRIVATE):
                    self.preferred = address
            case ["host", "forget", address]:
                self.specified[host].discard(address)
                self.seeds[host].discard(address)
                self.forgotten[host].add(address)
                if address == self.preferred and host in PRIVATE:
                    self.preferred = ""
            case ["set", "--unset", option]:
                self.options[host].discard(option)
            case ["set", flag, _]:
                self.options[host].add(flag.removeprefix("--"))
            case ["port", "add", ports, name]:
                self.ports[int(ports.partition(":")[0])] = name
            case ["port", "rm", port]:
                self.ports.pop(int(port), None)
            case ["gateway", "add" | "rm", _, *hosts]:
                self.gateways, self.has_lost_gateway = hosts, False
            case ["dns", "add", "-h", name, address]:
                self.records[name].add((host, address))
            case ["dns", "rm", "-h", name, address]:
                self.records[name].discard((host, address))
            case ["drain", "--undo", drained]:
                self.drained.discard(drained)
            case ["drain", drained]:
                self.drained.add(drained)

    def drop_targets(self, host: str) -> None:
        self.specified[host].clear()
        self.seeds[host].clear()
        self.forgotten[host].clear()
        if host in PRIVATE:
            self.preferred = ""

    def drop_state(self, host: str) -> None:
        """The host is out of the cluster. Its options and the cluster's settings stay."""
        self.drop_targets(host)
        self.drained.discard(host)
        if host in self.gateways:
            self.gateways.remove(host)
            self.has_lost_gateway = True
        for records in self.records.values():
            records -= {record for record in records if record[0] == host}

    def opens(self, host: str, port: int) -> bool:
        is_excluded = port == COMMAND_PORTS[1] and "published-ports" in self.options[host]
        return port in self.ports and not is_excluded
