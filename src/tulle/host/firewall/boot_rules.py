"""Installs a systemd unit that loads nftables rules at each boot, before Docker starts.

``gwbridge_isolation`` uses it. The unit contains the rules and runs only `nft`, so it works even if tulle is
disabled or uninstalled. All functions block, and raise OSError.
"""

import shutil
from collections.abc import Sequence
from pathlib import Path

from tulle.host.nftables.commands import Command, as_json
from tulle.host.state.atomic_files import replace_file
from tulle.host.system.paths import path_exists

_UNIT = """\
# Written by tulle. Keep it as long as {subject} exists.
[Unit]
Description=Firewall rules for {subject}
# That service flushes all rules.
After=nftables.service
Before=docker.service tulle.service
ConditionFileIsExecutable={nft}

[Service]
Type=oneshot
RemainAfterExit=yes
ExecStart={nft} --json --file -
StandardInputText={rules}

[Install]
WantedBy=multi-user.target
"""


class BootRules:
    """One unit file, called ``name``.

    ``subject``: what the rules protect, for the unit's description. ``root``: the root of the file system.
    """

    def __init__(self, name: str, subject: str, root: Path = Path("/")) -> None:
        self._subject, self._systemd_runs = subject, root / "run/systemd/system"
        self._file = root / "etc/systemd/system" / name
        self._link = self._file.parent / "multi-user.target.wants" / name

    @property
    def is_installed(self) -> bool:
        return path_exists(self._link)

    def install(self, commands: Sequence[Command]) -> None:
        """Write and enable the unit, if this host has systemd and `nft`."""
        executable = shutil.which("nft")
        if executable is None or not self._systemd_runs.is_dir():
            return
        text = _UNIT.format(subject=self._subject, nft=executable, rules=as_json(commands)).encode()
        if not path_exists(self._file) or self._file.read_bytes() != text:
            replace_file(self._file, text, 0o644)
        if not self._link.is_symlink():
            self._link.parent.mkdir(exist_ok=True)
            self._link.symlink_to(self._file)

    def remove(self) -> None:
        for path in (self._link, self._file):
            # Check first: on a read-only file system, even unlinking a missing file fails.
            if path.is_symlink() or path_exists(path):
                path.unlink()
