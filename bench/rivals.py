"""The software that tulle is compared with: its newest Debian builds, and their versions.

They are unpacked into build/ on first use. Nothing is installed on the machine.
"""

import os
import re
import subprocess

from bench import ROOT


def use_newest_wireguard_go() -> None:
    _put_on_path("unpack-debian", "sid", "wireguard-go", "wireguard-go", "libc6")


def use_newest_nebula() -> None:
    _put_on_path("unpack-debian", "sid", "nebula", "nebula", "libc6")


def use_newest_etcd() -> None:
    _put_on_path("unpack-debian", "sid", "etcd", "etcd-server", "libc6")


def use_newest_docker() -> None:
    _put_on_path("docker-engine", "sid")


def use_kubernetes() -> None:
    _put_on_path("kubernetes-programs")


def docker_version() -> dict[str, str]:
    return {"Docker": version_of("dockerd", "--version")}


def version_of(*command: str) -> str:
    """The first version number that a command prints."""
    printed = subprocess.run(command, capture_output=True, text=True, check=True).stdout
    found = re.search(r"\d+(\.\d+)+", printed)
    if found is None:
        raise RuntimeError(f"{' '.join(command)} printed no version: {printed!r}")
    return found[0]


def _put_on_path(script: str, *arguments: str) -> None:
    directory = subprocess.check_output([ROOT / "scripts" / script, *arguments], text=True).strip()
    os.environ["PATH"] = f"{directory}:{os.environ['PATH']}"
