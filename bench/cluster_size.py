"""What one host spends among 4, 20 and 100 real daemons: idle, beside a slow host, and during failures.

This is the method of the parts ``cluster_fastdp``, ``cluster_sleeve`` and ``cluster_wireguard``. A hundred
daemons need 10 GB. If the machine is overloaded, the run stops, and its last row says so.
All daemons share the CPUs, so the time of an event that concerns every host includes the work of all.
"""

import contextlib
import os
import signal
import sys
import threading
import time
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any

from bench.growing_cluster import GrowingCluster, MachineOverloaded, wait_for_calm
from lab import Host, Lab
from tulle.mesh.outages import SILENCE

SIZES = 4, 20, 100
SLOW_HOST_AMONG = 20
SETTLE, WATCH, OUTAGE, LONG_OUTAGE = 45, 30, 10, 60
"""Seconds. Within the first, unneeded links close. In a large cluster, hosts take minutes more to prefetch
their address ranges."""
SLOW_HOSTS = {"stopped for 3 s of 4": (3.0, 1.0), "limited to 5 % of a core": (0.095, 0.005)}
"""Seconds for which the daemon is stopped, and then runs."""
OBSERVERS = 5

Figures = dict[str, Any]


def measure(flags: Sequence[str], sizes: Sequence[int] = SIZES) -> list[Figures]:
    if max(sizes) ** 2 > int(Path("/proc/sys/net/ipv4/neigh/default/gc_thresh3").read_text()):
        sys.exit(
            f"all namespaces share one ARP table: set net.ipv4.neigh.default.gc_thresh3={max(sizes) ** 2}"
        )
    os.nice(-10)  # the daemons raise their priority, and would starve the starting hosts and the observers
    rows, growing = [], 0.0
    with Lab() as lab:
        cluster = GrowingCluster(lab, flags)
        for size in sizes:
            began = time.monotonic()
            cluster.grow(size)
            growing += time.monotonic() - began
            rows.append({"hosts": size, "converged_s": round(growing)})
            try:
                for name, figure in _figures(cluster):
                    print(f"{size} hosts after {growing:.0f} s: {name} {figure}", flush=True)
                    rows[-1][name] = figure
            except MachineOverloaded as reason:
                rows[-1]["stopped"] = str(reason)
                break
    return rows


def _figures(cluster: GrowingCluster) -> Iterator[tuple[str, Any]]:
    hosts = cluster.lab.hosts
    yield "idle", idle_rates(cluster)
    if len(hosts) == SLOW_HOST_AMONG:
        yield "slow_host", {name: _beside_slow_host(cluster, *cycle) for name, cycle in SLOW_HOSTS.items()}
    yield "failover", _failover(cluster, hosts[1:2], "")
    yield "udp_failover", _failover(cluster, hosts[2:3], "meta l4proto udp")
    if len(hosts) > SIZES[0]:
        yield "first_traffic", cluster.first_traffic()
        yield "outage", _outage(cluster, OUTAGE)
        yield "third_failover", _failover(cluster, hosts[1::3], "")
        yield "tenth_gone", _idle_with_a_tenth_gone(cluster)
        yield "long_outage", _outage(cluster, LONG_OUTAGE)


def idle_rates(cluster: GrowingCluster) -> Figures:
    hosts = cluster.lab.hosts
    time.sleep(20 if len(hosts) <= SIZES[0] else SETTLE + len(hosts) ** 2 / 80)
    return cluster.rates(hosts, WATCH)


def _recover(cluster: GrowingCluster) -> None:
    """Let the previous event's effects end."""
    hosts = cluster.lab.hosts
    cluster.wait_for_answers(hosts, hosts, pause=0.5)
    wait_for_calm()
    time.sleep(5 + len(hosts) / 3)


def _failover(cluster: GrowingCluster, victims: Sequence[Host], match: str) -> Figures:
    """Seconds until DNS on several hosts has exactly the remaining replicas, and the CPU time until then."""
    _recover(cluster)
    hosts, switch = cluster.lab.hosts, cluster.lab.switch
    survivors = [host for host in hosts if host not in victims]
    ports = ", ".join(f'"{host.switch_port}"' for host in victims)
    cpu_before = cluster.cpu_seconds()
    switch.rules(*(f"{direction} {{ {ports} }} {match} drop" for direction in ("iifname", "oifname")))
    began = time.monotonic()
    cluster.wait_for_answers(survivors[-OBSERVERS:], survivors, pause=0.05)
    took, cpu = time.monotonic() - began, cluster.cpu_seconds() - cpu_before
    switch.rules()
    return {"seconds": round(took, 2), "cpu_s": round(cpu, 1)}


def _idle_with_a_tenth_gone(cluster: GrowingCluster) -> Figures:
    """The other hosts' figures once only the endless search is left. The lost hosts still answer ARP."""
    _recover(cluster)
    hosts, switch = cluster.lab.hosts, cluster.lab.switch
    gone = hosts[1::10]
    ports = ", ".join(f'"{host.switch_port}"' for host in gone)
    switch.rules(*(f"{direction} {{ {ports} }} ether type ip drop" for direction in ("iifname", "oifname")))
    time.sleep(SILENCE + 15)
    rates = cluster.rates([host for host in hosts if host not in gone], WATCH)
    switch.rules()
    return rates


def _outage(cluster: GrowingCluster, seconds: float) -> Figures:
    hosts, switch = cluster.lab.hosts, cluster.lab.switch
    _recover(cluster)
    switch.rules("ether type ip drop")
    rates = cluster.rates(hosts, seconds)
    switch.rules()
    began = time.monotonic()
    cluster.wait_for_answers(hosts, hosts, pause=0.5)
    return rates | {"recovered_s": round(time.monotonic() - began, 1)}


def _beside_slow_host(cluster: GrowingCluster, stopped: float, running: float) -> Figures:
    """The other hosts' figures, and how many of them DNS has left out. Queries cost CPU, so go first."""
    slow = cluster.lab.hosts[3]
    others = [host for host in cluster.lab.hosts if host is not slow]
    healthy = {cluster.addresses[host] for host in others}
    left_out = set()
    with _throttled(cluster.pids[slow], stopped, running):
        for _ in range(16):
            left_out.update(*(healthy - cluster.answers(host) for host in others))
            time.sleep(0.4)
        return cluster.rates(others, 16) | {"healthy_failed_over": len(left_out)}


@contextlib.contextmanager
def _throttled(pid: int, stopped: float, running: float) -> Iterator[None]:
    done = threading.Event()

    def throttle() -> None:
        while not done.wait(running):
            os.kill(pid, signal.SIGSTOP)
            done.wait(stopped)
            os.kill(pid, signal.SIGCONT)

    thread = threading.Thread(target=throttle)
    thread.start()
    try:
        yield
    finally:
        done.set()
        thread.join()
