"""The command line and the variables with which the systemd unit starts the daemon.

The unit's sandbox, watchdog and descriptor store need a real systemd: see ``tests/systems/install``.
"""

import re
import shlex
from collections.abc import Mapping, Sequence
from ipaddress import IPv4Address, IPv6Address
from pathlib import Path

from lab.mode import Mode

_UNIT = Path(__file__).resolve().parents[1] / "src" / "tulle" / "systemd" / "tulle.service"


def settings(arguments: Sequence[object], mode: Mode, token: str | None) -> dict[str, str]:
    """The settings, as ``init`` and ``join`` write them. Trailing addresses are peers."""
    options = list(arguments)
    peers: list[str] = []
    while options and isinstance(options[-1], IPv4Address | IPv6Address):
        peers.insert(0, str(options.pop()))
    variables = {
        "TULLE_OPTIONS": shlex.join(map(str, options)),
        "TULLE_PEERS": " ".join(peers),
        "TULLE_INVITATION": token,
        **mode.settings(),
    }
    return {name: value for name, value in variables.items() if value}


def prepare_start(file: Path, settings: Mapping[str, str]) -> tuple[list[str], dict[str, str]]:
    """Write the settings to a file in place of the unit's. Returns tulle's arguments and its variables."""
    escaped = {name: re.sub(r'(["\\])', r"\\\1", value) for name, value in settings.items()}
    file.touch(mode=0o600)
    file.write_text("".join(f'{name}="{value}"\n' for name, value in escaped.items()))
    unit = _UNIT.read_text().replace("/etc/default/tulle", str(file))
    variables = {**dict(re.findall(r"^Environment=(\w+)=(.*)", unit, re.MULTILINE)), **settings}
    (arguments,) = re.findall(r"^ExecStart=\S+ (.*)", unit, re.MULTILINE)
    return shlex.split(re.sub(r"\$(\w+)", lambda match: variables.get(match[1], ""), arguments)), variables
