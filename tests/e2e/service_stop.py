"""Stops a daemon as its service does."""

import os

from lab import Host
from lab.host import tulle_program


def stop_service(host: Host, system_state: str) -> None:
    """What systemd does with the unit. Only its answer about the machine is made up."""
    systemctl = host.directory / "systemctl"
    systemctl.write_text(f'#!/bin/sh\n[ "$1" = is-system-running ] && echo {system_state}\n')
    systemctl.chmod(0o755)
    environment = host.environment() | {"PATH": f"{host.directory}:{os.environ['PATH']}"}
    host.run(*tulle_program(), "drain-at-shutdown", env=environment)
    host.stop()
