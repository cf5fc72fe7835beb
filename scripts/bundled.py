"""The Debian packages from which a built package or image has files."""

import re
import subprocess
from email import message_from_string
from pathlib import Path


class Bundled:
    """A downloaded Debian package."""

    def __init__(self, file: Path) -> None:
        self.file = file
        self.control = subprocess.check_output(["dpkg-deb", "--field", file], text=True)
        fields = message_from_string(self.control)
        self.name = fields["Package"]
        self.version = fields["Version"]
        self.architecture = fields["Architecture"]
        # "NAME (VERSION)", with only the parts that differ from the binary package.
        self.source, *source_version = re.findall(r"[^ ()]+", fields.get("Source", self.name))
        self.source_version = source_version[0] if source_version else self.version


def bundled_in(root: Path) -> list[Bundled]:
    """``root``: a tree in build/ARCHITECTURE, which has the licence of each package."""
    documents = root / "usr/share/doc"
    names = {path.name for path in (*documents.iterdir(), *(documents / "tulle/licences").iterdir())}
    archives = sorted(root.with_name("archives").glob("*.deb"))
    return [Bundled(file) for file in archives if file.name.partition("_")[0] in names]
