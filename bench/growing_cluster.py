"""An encrypted cluster of real daemons that grows, with a replica of one service on every host."""

import os
import statistics
import sys
import time
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import dns.message
import dns.query

sys.path.insert(0, str(Path(__file__).resolve().parent.parent / "tests"))

from bench.idle import cpu_seconds
from e2e.test_large_cluster import idle_peers, transport_between
from lab import Host, Lab, wait_until

PASSWORD = ("--password", "a long and rather random secret 4711")
PATIENCE = 240
MAX_LOAD, MIN_FREE_MB = 60, 6000
BATCH, CALM_LOAD = 10, 28
"""Hosts that start together, and the load below which the next batch starts."""
QUERY = dns.message.make_query("web.tulle.internal", "A")


class MachineOverloaded(SystemExit):
    """Ends the benchmark before the machine stops responding."""


class GrowingCluster:
    """All hosts join through the first one, as with ``tulle host add``."""

    def __init__(self, lab: Lab, flags: Sequence[str]) -> None:
        self.lab = lab
        self.flags = (*PASSWORD, *flags)
        self.pids: dict[Host, int] = {}
        self.replicas = {}
        self.addresses: dict[Host, str] = {}

    def grow(self, size: int) -> None:
        """Returns when every host resolves every replica, and the newest replica reaches the first."""
        hosts = self.lab.hosts
        while len(hosts) < size:
            wait_for_calm()
            seeds = hosts[:1]
            batch = [self.lab.host() for _ in range(min(_batch_size(len(hosts)), size - len(hosts)))]
            for host in batch:
                host.begin_launch(*self.flags, *seeds)
            with ThreadPoolExecutor(BATCH) as pool:
                list(pool.map(self._add_replica, batch))
            print(f"{time.strftime('%T')}: {len(hosts)} hosts, load {protect_machine():.0f}", flush=True)
        self.wait_for_answers(hosts, hosts, pause=1)
        assert self.replicas[hosts[-1]].pings(self.addresses[hosts[0]], wait=PATIENCE)

    def _add_replica(self, host: Host) -> None:
        host.wait_ready()
        self.pids[host] = int(host.report()["Pid"])
        replica = self.replicas[host] = host.container(f"web{host.number}")
        self.addresses[host] = str(host.attach(replica, "--hostname", "web").ip)

    def wait_for_answers(self, clients: Sequence[Host], serving: Sequence[Host], pause: float) -> None:
        """Wait until DNS gives the replicas on all client hosts exactly the ``serving`` replicas.

        All are asked at once, or their waits for a CPU would add up. In between, only one host is polled.
        """
        expected = {self.addresses[host] for host in serving}
        lagging = list(clients)

        def all_agree() -> bool:
            if self.answers(lagging[0]) == expected:
                answers = zip(clients, pool.map(self.answers, clients), strict=True)
                lagging[:] = [client for client, answer in answers if answer != expected]
            return not lagging

        with ThreadPoolExecutor(len(clients)) as pool:
            wait_until(all_agree, PATIENCE, f"all resolve {len(expected)} replicas", interval=pause)

    def answers(self, client: Host) -> set[str]:
        """Over TCP, because a hundred addresses do not fit into a datagram."""
        protect_machine()
        replica = self.replicas[client]
        resolver = str(replica.resolver())
        response = replica.inside(lambda: dns.query.tcp(QUERY, resolver, PATIENCE))
        return {record.address for records in response.answer for record in records}

    def idle_pair(self) -> tuple[Host, Host]:
        """The newest host, and a host to which it has no link."""
        client = self.lab.hosts[-1]
        idle = idle_peers(client)
        return client, next(host for host in reversed(self.lab.hosts) if host.short in idle)

    def first_traffic(self, pair: tuple[Host, Host] | None = None) -> dict[str, float]:
        """How long pings between two hosts without a link are relayed, and how many are lost."""
        client, server = pair or self.idle_pair()
        stream = self.replicas[client].ping_stream(self.addresses[server], client.directory / "ping.log")
        began = time.monotonic()
        wait_until(lambda: transport_between(client, server), PATIENCE, "a link on demand", interval=0.3)
        took = time.monotonic() - began
        time.sleep(2)
        sent, replies = stream.stop()
        return {"relayed_s": round(took, 1), "lost": sent - replies}

    def cpu_seconds(self) -> float:
        """Of all daemons together."""
        return sum(map(cpu_seconds, self.pids.values()))

    def rates(self, hosts: Sequence[Host], seconds: float) -> dict[str, float]:
        """The daemons' CPU time, and all that the hosts send, including Ethernet headers."""
        before, began = [self._counters(host) for host in hosts], time.monotonic()
        time.sleep(seconds)
        after, took = [self._counters(host) for host in hosts], time.monotonic() - began
        cpu, packets, sent = (
            [(end[column] - start[column]) / took for start, end in zip(before, after, strict=True)]
            for column in range(3)
        )
        return {
            "cpu_percent": round(100 * statistics.mean(cpu), 3),
            "packets": round(statistics.mean(packets), 1),
            "bytes": round(statistics.mean(sent)),
            "max_bytes": round(max(sent)),
        }

    def _counters(self, host: Host) -> tuple[float, int, int]:
        devices = Path(f"/proc/{self.pids[host]}/net/dev").read_text()
        fields = devices.partition(" eth0:")[2].split()
        return cpu_seconds(self.pids[host]), int(fields[9]), int(fields[8])


def _batch_size(running: int) -> int:
    """Every running daemon handles every join on the same CPUs, so the last batches are smaller."""
    if not running:
        return 1
    return BATCH if running < 8 * BATCH else BATCH // 2


def wait_for_calm() -> None:
    wait_until(lambda: protect_machine() < CALM_LOAD, PATIENCE, "the load falls", interval=1)


def protect_machine() -> float:
    """The load. Raises MachineOverloaded."""
    free_mb = int(Path("/proc/meminfo").read_text().partition("MemAvailable:")[2].split()[0]) / 1000
    if free_mb < MIN_FREE_MB or os.getloadavg()[0] > MAX_LOAD:
        raise MachineOverloaded(f"{free_mb:.0f} MB are free, and the load is {os.getloadavg()[0]:.0f}")
    return os.getloadavg()[0]
