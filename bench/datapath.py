"""Throughput with iperf3 and round-trip time with ping, for the parts that measure traffic."""

import contextlib
import json
import os
import re
import statistics
from ipaddress import IPv4Address, IPv6Address

from lab.namespace import Namespace
from lab.wait import wait_until

SECONDS, PINGS = 1, 1500
SEGMENTING = (
    "tso", "gso", "tx-udp-segmentation", "tx-udp_tnl-segmentation", "tx-udp_tnl-csum-segmentation"
)  # fmt: skip


def tcp(client: Namespace, server: Namespace, address: IPv4Address | IPv6Address, streams: int) -> float:
    """Gbit/s that arrive; each program stays on a core of its own."""
    cores = [str(core) for core in sorted(os.sched_getaffinity(0))]
    listener = server.start("taskset", "-c", cores[-1], "iperf3", "-s", "-1")
    with contextlib.ExitStack() as stack:
        stack.callback(listener.wait)
        stack.callback(listener.kill)
        wait_until(lambda: "5201" in server.run("ss", "-lnt").stdout, 10, "iperf3 listens")
        command = ["iperf3", "-c", address, "-P", streams, "-t", SECONDS, "-O", "0.2", "-J"]
        done = client.run("taskset", "-c", cores[0], *map(str, command))
        listener.wait()
    return float(json.loads(done.stdout)["end"]["sum_received"]["bits_per_second"]) / 1e9


def ping(client: Namespace, address: IPv4Address | IPv6Address) -> float:
    """Median round trip in milliseconds."""
    done = client.run("ping", "-n", "-i", "0.001", "-c", str(PINGS), str(address))
    return statistics.median(map(float, re.findall(r"time=([\d.]+) ms", done.stdout)))
