"""Realistic wires. The lab's veths carry 64 KB packets without delay or loss."""

import os
import subprocess
from pathlib import Path
from typing import NamedTuple

from bench.load import compile_program
from lab.host import Host
from lab.lab import Lab

_SEGMENTATION = "tso", "gso", "tx-udp-segmentation", "tx-udp_tnl-segmentation", "tx-udp_tnl-csum-segmentation"


class Line(NamedTuple):
    """The rate, the queue and the loss apply to each direction."""

    megabits: int = 100
    round_trip_ms: float = 30
    loss_percent: float = 0
    queue_ms: float = 30


WAN = Line()


class Wire:
    """Puts ``wire.c`` between a host and the switch, until the lab ends."""

    def __init__(self, host: Host, line: Line = WAN) -> None:
        switch, port = host.lab.switch, host.switch_port
        near, far, bridge = (f"{port}-{name}" for name in ("near", "far", "wire"))
        program = compile_program("wire", host.directory)
        self._process = subprocess.Popen(
            ["nice", "-n", "-20", "nsenter", f"--net={switch.path}", program, near, far],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            bufsize=0,
        )
        host.lab.at_end(self._process.communicate)
        self.set(line)
        switch.ip(
            f"link add {bridge} up type bridge",
            f"link set {near} master {bridge} txqueuelen 10000 up",
            f"link set {far} master br0 txqueuelen 10000 up",
            f"link set {port} master {bridge}",
        )

    def set(self, line: Line, seed: int = 0) -> None:
        """With one seed, the same packets are lost, counted from this call."""
        assert self._process.stdin
        assert self._process.stdout
        settings = line.megabits, line.queue_ms, line.round_trip_ms / 2, line.loss_percent / 100, seed
        self._process.stdin.write(f"{' '.join(map(str, settings))}\n".encode())
        if not self._process.stdout.readline():
            raise RuntimeError(f"the wire exited with status {self._process.wait()}")

    def cpu_seconds(self) -> float:
        """Including the kernel's work for the frames that it delivers."""
        fields = Path(f"/proc/{self._process.pid}/stat").read_text().split()
        return (int(fields[13]) + int(fields[14])) / os.sysconf("SC_CLK_TCK")


def segment_packets(lab: Lab) -> None:
    """Limit all packets to 1,500 bytes. The receiver merges them again (GRO), as with a network card."""
    switched_off = [word for feature in _SEGMENTATION for word in (feature, "off")]
    for host in lab.hosts:
        host.run("ethtool", "-K", "eth0", "gro", "on", *switched_off)
        lab.switch.run("ethtool", "-K", host.switch_port, *switched_off)
