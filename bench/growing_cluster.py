"""An encrypted cluster of real daemons that grows, with a replica of one service on every host."""

import json
import os
import statistics
import time
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from http import HTTPStatus
from pathlib import Path

import dns.message
import dns.query

from bench.effort import effort
from bench.paths import PASSWORD
from e2e.releases import released_host
from lab import Host, Lab, wait_until

FLAGS = *PASSWORD, "--trusted-subnets", "10.99.0.0/24"
"""A kernel transport, as most clusters have, even if this kernel lacks WireGuard."""
PATIENCE = 240
MAX_LOAD, MIN_FREE_MB = 120, 1000
"""A join wakes every daemon, so on slow cores the load approaches the number of hosts."""
WATCH, OUTAGE, OBSERVERS = effort(30, 2), 10, 5
BATCH, CALM_LOAD = 10, 28
"""Hosts that start together, and the load below which the next batch starts."""
CALM_WINDOW, CALM_FACTOR = effort(5, 1), 2
"""The daemons are calm if they use at most twice their earlier CPU time for so many seconds."""
STABLE, STABLE_AFTER_GROWTH, MAX_UNSTABLE = effort(25, 2), effort(45, 2), 900
"""Seconds without a change of the topology or the IPAM ring. Unneeded links close after 20 s, and new hosts
prefetch address ranges at random times."""
NETWORK_WINDOW = effort(10, 2)
"""Seconds after a change of a network in which its messages are counted."""
QUERY = dns.message.make_query("web.tulle.internal", "A")


class MachineOverloaded(SystemExit):
    """Ends the benchmark before the machine stops responding."""


class GrowingCluster:
    """All hosts join through the first one, as with ``tulle host add``. They run ``commit``, if given."""

    def __init__(self, lab: Lab, commit: str = "") -> None:
        os.nice(-10)  # the daemons raise their priority, and would starve starting hosts and the observers
        self.lab, self._commit = lab, commit
        self._began = time.monotonic()
        self.pids: dict[Host, int] = {}
        self.replicas = {}
        self.addresses: dict[Host, str] = {}

    def grow(self, size: int) -> None:
        """Returns when every host resolves every replica, and the newest replica reaches the first."""
        if size**2 > int(Path("/proc/sys/net/ipv4/neigh/default/gc_thresh3").read_text()):
            raise SystemExit(
                f"all namespaces share one ARP table: set net.ipv4.neigh.default.gc_thresh3={size**2}"
            )
        hosts = self.lab.hosts
        while len(hosts) < size:
            wait_for_calm()
            seeds = hosts[:1]
            batch = [self._new_host() for _ in range(min(_batch_size(len(hosts)), size - len(hosts)))]
            for host in batch:
                host.begin_launch(*FLAGS, *seeds)
            with ThreadPoolExecutor(BATCH) as pool:
                list(pool.map(self._add_replica, batch))
            self._progress("started")
        self.wait_for_answers(hosts, hosts, pause=1)
        assert self.replicas[hosts[-1]].pings(self.addresses[hosts[0]], wait=PATIENCE)

    def _new_host(self) -> Host:
        return released_host(self.lab, self._commit) if self._commit else self.lab.host()

    def _progress(self, text: str) -> None:
        elapsed, load = time.monotonic() - self._began, os.getloadavg()[0]
        print(f"bench: {elapsed:4.0f} s, {len(self.pids)} hosts, load {load:.1f}: {text}", flush=True)

    def measure(self) -> dict[str, float]:
        """All figures. The last step leaves one host off."""
        figures: dict[str, float] = {}
        for step in (self.idle, self.failovers, self.recovery, self.networks):
            figures |= (measured := step())
            self._progress(", ".join(f"{name} {value}" for name, value in measured.items()))
        return figures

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

    def idle(self) -> dict[str, float]:
        """Means over all hosts: bytes sent per second with Ethernet headers, CPU time and resident memory."""
        unstable = self._wait_for_steady_state(STABLE_AFTER_GROWTH)
        sent, cpu, began = self._mean(_bytes_sent), self._mean(_cpu_seconds), time.monotonic()
        time.sleep(WATCH)
        seconds = time.monotonic() - began
        return {
            "hosts": len(self.pids),
            "unstable_s": round(unstable),
            "bytes": round((self._mean(_bytes_sent) - sent) / seconds),
            "cpu_percent": round(100 * (self._mean(_cpu_seconds) - cpu) / seconds, 3),
            "resident_mb": round(self._mean(_resident_bytes) / 1e6),
        }

    def failovers(self) -> dict[str, float]:
        """Seconds until DNS on several hosts omits a host that lost its network, or only UDP."""
        hosts = self.lab.hosts
        return {
            "failover_s": self._failover(hosts[1], ""),
            "udp_failover_s": self._failover(hosts[2], "meta l4proto udp"),
        }

    def recovery(self) -> dict[str, float]:
        """Seconds from the end of an outage of the whole underlay until all hosts resolve all replicas.

        Also the mean CPU seconds of a daemon, from the start of the outage until the daemons are calm again.
        """
        self._wait_for_steady_state()
        calm = CALM_FACTOR * self._cpu_in_window()
        cpu = self._mean(_cpu_seconds)
        self.lab.switch.rules("ether type ip drop")
        time.sleep(OUTAGE)
        self.lab.switch.rules()
        began = time.monotonic()
        self.wait_for_answers(self.lab.hosts, self.lab.hosts, pause=0.5)
        seconds = time.monotonic() - began
        while (last := self._cpu_in_window()) > calm:
            assert time.monotonic() < began + seconds + PATIENCE, "the daemons stay busy after the recovery"
        return {
            "recovery_s": round(seconds, 1),
            "recovery_cpu_s": round(self._mean(_cpu_seconds) - last - cpu, 2),
        }

    def networks(self) -> dict[str, float]:
        """The cost of creating and removing a network, with all hosts and then with one host off."""
        hosts, victim = self.lab.hosts, self.lab.hosts[1]
        self._wait_for_steady_state()
        figures = self._create_and_remove("all", hosts)
        self.lab.switch.unplug(victim.switch_port)
        survivors = [host for host in hosts if host is not victim]
        self.wait_for_answers(survivors, survivors, pause=0.5)
        self._wait_until_stable(STABLE)
        one_off = self._create_and_remove("one-off", survivors)
        return figures | {f"one_off_{name}": value for name, value in one_off.items()}

    def _create_and_remove(self, name: str, hosts: Sequence[Host]) -> dict[str, float]:
        """Seconds until several other hosts have each change, and TCP data segments per host above idle."""
        before = self._mean(_segments_sent)
        time.sleep(NETWORK_WINDOW)
        idle_rate = (self._mean(_segments_sent) - before) / NETWORK_WINDOW
        path, figures = f"/networks/{name}", {}
        # Only an engine's creation asks all hosts, and Podman's call needs no running engine.
        podman_call = b"create\0\0" + json.dumps({"name": name}).encode()
        for step, request, expected in (
            ("create", ("POST", "/netavark", podman_call), HTTPStatus.OK),
            ("remove", ("DELETE", path), HTTPStatus.NOT_FOUND),
        ):
            before, began = self._mean(_segments_sent), time.monotonic()
            status, text = hosts[0].http(*request)
            assert status < HTTPStatus.MULTIPLE_CHOICES, text
            for observer in hosts[-OBSERVERS:]:
                _wait_for_status(observer, path, expected)
            figures[f"{step}_s"] = round(time.monotonic() - began, 2)
            time.sleep(NETWORK_WINDOW)
            idle = idle_rate * (time.monotonic() - began)
            figures[f"{step}_segments"] = round(self._mean(_segments_sent) - before - idle, 1)
        return figures

    def _cpu_in_window(self) -> float:
        """The mean CPU seconds of a daemon during the next ``CALM_WINDOW``."""
        before = self._mean(_cpu_seconds)
        time.sleep(CALM_WINDOW)
        return self._mean(_cpu_seconds) - before

    def _failover(self, victim: Host, match: str) -> float:
        self._wait_for_steady_state()
        survivors = [host for host in self.lab.hosts if host is not victim]
        self.lab.switch.rules(
            *(f'{end} "{victim.switch_port}" {match} drop' for end in ("iifname", "oifname"))
        )
        began = time.monotonic()
        self.wait_for_answers(survivors[-OBSERVERS:], survivors, pause=0.05)
        seconds = time.monotonic() - began
        self.lab.switch.rules()
        return round(seconds, 2)

    def _wait_for_steady_state(self, seconds: float = STABLE) -> float:
        """Let the previous event's effects end. Returns the seconds until the last change."""
        self.wait_for_answers(self.lab.hosts, self.lab.hosts, pause=0.5)
        wait_for_calm()
        return self._wait_until_stable(seconds)

    def _wait_until_stable(self, seconds: float) -> float:
        began = changed_at = time.monotonic()
        before = _shared_state(self.lab.hosts[0])
        while time.monotonic() < changed_at + seconds:
            assert changed_at < began + MAX_UNSTABLE, "the cluster keeps changing"
            time.sleep(CALM_WINDOW)
            protect_machine()
            state = _shared_state(self.lab.hosts[0])
            if changed := [part for part in state if state[part] != before[part]]:
                before, changed_at = state, time.monotonic()
                self._progress(f"still changing: {', '.join(changed)}")
        return changed_at - began

    def _mean(self, of_process: Callable[[int], float]) -> float:
        return statistics.mean(map(of_process, self.pids.values()))


def _shared_state(host: Host) -> dict[str, object]:
    report = host.report()
    return {
        "topology": {peer["Name"]: peer["Version"] for peer in report["Router"]["Peers"]},
        "IPAM ring": {entry["Token"]: entry["Version"] for entry in report["IPAM"]["Entries"]},
    }


def _wait_for_status(host: Host, path: str, status: int) -> None:
    wait_until(lambda: host.http("GET", path)[0] == status, PATIENCE, f"{status} for {path}", interval=0.02)


def _segments_sent(pid: int) -> int:
    """TCP segments with new data, by the process's host. A small message is one segment on each hop."""
    names, values = Path(f"/proc/{pid}/net/netstat").read_text().splitlines()[:2]
    return int(values.split()[names.split().index("TCPOrigDataSent")])


def _bytes_sent(pid: int) -> int:
    """By the uplink of the process's host."""
    return int(Path(f"/proc/{pid}/net/dev").read_text().partition(" eth0:")[2].split()[8])


def _cpu_seconds(pid: int) -> float:
    """To the nanosecond, which ``/proc/PID/stat`` is not."""
    tasks = Path(f"/proc/{pid}/task").glob("*/schedstat")
    return sum(int(task.read_text().split()[0]) for task in tasks) / 1e9


def _resident_bytes(pid: int) -> int:
    return int(Path(f"/proc/{pid}/statm").read_text().split()[1]) * os.sysconf("SC_PAGE_SIZE")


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
