"""Two servers with a public and a private network, two hosts behind NAT, and steady full-size traffic."""

from lab import Host, Lab
from lab.nat import Kind, Nat
from lab.switch import Switch
from stress.faults.wireguard.wire import PATTERN

FULL_SIZE = 1376 - 28
PUBLIC_DELAY, PRIVATE_DELAY = "40ms", "15ms"
"""Several packets of the servers' flow are always under way."""


class Flow:
    """Full-size pings between new containers on two hosts, for as long as the lab exists."""

    def __init__(self, client: Host, server: Host, per_second: int) -> None:
        self.name = f"{client.short} to {server.short}"
        address, self._client = server.attach(server.container("db")).ip, client.container("web")
        client.attach(self._client)
        assert self._client.pings(address)
        packets = ["-s", str(FULL_SIZE), "-M", "do", "-p", PATTERN]
        self._client.start("ping", "-q", "-l", "20", "-i", f"{1 / per_second:.3f}", *packets, str(address))

    def counts(self) -> tuple[int, int]:
        """Requests and replies since the start."""
        lines = self._client.run("cat", "/proc/net/snmp").stdout.splitlines()
        icmp = dict(zip(*(line.split() for line in lines if line.startswith("Icmp:")), strict=True))
        return int(icmp["OutEchos"]), int(icmp["InEchoReps"])


class Sites:
    """``private_family``: the IP version of the private network. The public network has IPv4."""

    def __init__(self, lab: Lab, private_family: int) -> None:
        self.lab = lab
        self.servers = lab.make_hosts(2)
        self.private = Switch(f"{lab.prefix}private")
        lab.adopt(self.private)
        prefix, suffix = ("10.77.0.", "/24") if private_family == 4 else ("fd77::", "/64 nodad")
        self._private_address = f"{prefix}{self.servers[0].number}"
        for host in self.servers:
            self.private.plug(host, "eth1", host.switch_port, mtu=1600)
            host.ip(f"address add {prefix}{host.number}{suffix} dev eth1")
            host.ip("route add default via 10.99.0.254", "neigh add 10.99.0.254 lladdr 2:0:0:0:0:99 dev eth0")
            for switch, delay in ((lab.switch, PUBLIC_DELAY), (self.private, PRIVATE_DELAY)):
                switch.run("tc", "qdisc", "add", "dev", host.switch_port, "root", "netem", "delay", delay)
        self.routers = [Nat(lab, f"home{number}", number, Kind.SYMMETRIC) for number in (1, 2)]
        self.homes = [router.host(f"home{router.number}") for router in self.routers]
        self.switches = dict.fromkeys(self.servers, lab.switch)
        self.switches |= {host: router.behind for host, router in zip(self.homes, self.routers, strict=True)}
        for host in lab.hosts:  # or the switches would see superframes
            host.run("ethtool", "-K", "eth0", "tx-udp-segmentation", "off")

    def start(self) -> tuple[Flow, Flow]:
        """Launch the daemons. Returns the flow between the servers, and the relayed flow."""
        first, second = self.servers
        first.launch()
        for host in (second, *self.homes):
            host.begin_launch(first, token=first.invite())
            host.wait_ready()
        second.tulle("host", "connect", self._private_address)
        return Flow(second, first, per_second=100), Flow(*self.homes, per_second=20)
