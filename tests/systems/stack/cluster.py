"""Debian hosts with systemd, SSH, Docker, Compose and tulle's package, which form a cluster."""

import shlex
from collections.abc import Mapping
from pathlib import Path

from lab import Lab
from lab.debian import Debian
from systems.install.engine_packages import IN_THE_LAB, PACKAGES
from systems.install.two_hosts import can_log_in


def cluster_with_images(
    lab: Lab, count: int, package: Path, images: Mapping[str, tuple[Path, str]]
) -> list[Debian]:
    """The first host can log in to the others. ``images``: by name, an archive and options to import it."""
    first, *others = hosts = [Debian(lab, "trixie", packages=PACKAGES) for _ in range(count)]
    for host in hosts:
        host.sh(IN_THE_LAB["docker"])
    can_log_in(first, *others)
    for name, (archive, options) in images.items():
        file = first.put(archive)
        first.sh(f"docker import {options} {file} {name}; rm {file}")
    for other in others:
        first.sh(f"docker save {shlex.join(images)} | ssh {other.address} docker load", timeout=900)
    first.sh(f"dpkg --install {first.put(package)}; tulle init")
    first.sh(f"tulle host add {' '.join(f'root@{other.address}' for other in others)}", timeout=900)
    return hosts
