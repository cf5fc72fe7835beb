"""The programs that tulle is compared with: their newest Debian builds, and their versions.

They are unpacked into build/ on first use. Nothing is installed on the machine.
"""

import os
import re
import subprocess
from pathlib import Path

_SCRIPTS = Path(__file__).resolve().parents[1] / "scripts"
_VPN_LIBRARIES = (
    *("libc6", "libssl3t64", "liblzo2-2", "zlib1g"),
    *("libzstd1", "libsystemd0", "libcap2", "libreadline8t64"),
)


def use_newest_vpns() -> None:
    """Put wireguard-go, nebula and tinc first on ``PATH``."""
    _use("unpack-debian", "sid", "vpn", "wireguard-go", "wireguard-tools", "nebula", "tinc", *_VPN_LIBRARIES)


def use_newest_servers() -> None:
    """Put etcd and dnsmasq first on ``PATH``."""
    _use("unpack-debian", "sid", "rivals", "etcd-server", "dnsmasq-base", "libc6")


def use_newest_docker() -> None:
    """Put the Docker Engine first on ``PATH``."""
    _use("docker-engine", "sid")


def version_of(*command: str) -> str:
    """The first version number that a command prints."""
    printed = subprocess.run(command, capture_output=True, text=True, check=True).stdout
    found = re.search(r"\d+(\.\d+)+", printed)
    if found is None:
        raise RuntimeError(f"{' '.join(command)} printed no version: {printed!r}")
    return found[0]


def _use(script: str, *arguments: str) -> None:
    done = subprocess.run([_SCRIPTS / script, *arguments], stdout=subprocess.PIPE, text=True, check=True)
    os.environ["PATH"] = f"{done.stdout.strip()}:{os.environ['PATH']}"
