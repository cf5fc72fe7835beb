"""Chooses or builds the tulle package to install on another host, for its architecture and its package
manager.

``python -m tulle.deploy.package FILE`` writes the installed package to a .deb or .rpm file.
"""

import re
import sys
import tarfile
import tempfile
import threading
import zlib
from collections.abc import Generator
from contextlib import contextmanager
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Literal

from tulle.deploy import deb, rpm
from tulle.errors import UserError
from tulle.host.system.paths import path_exists

Format = Literal["deb", "rpm"]
MACHINES = {"amd64": "x86_64", "arm64": "aarch64"}
"""Debian's architecture names, and the names that the kernel and rpm use."""

_ARCHITECTURES = {machine: architecture for architecture, machine in MACHINES.items()}
_BUILDING = threading.RLock()


@dataclass(frozen=True, slots=True)
class Package:
    """A .deb or .rpm of tulle with its requirements. There are three kinds:

    - An existing file, from ``read``.
    - The package that is installed here, from ``installed``. ``file`` builds it from the installed files.
    - An RPM with a ``source``, from ``for_host``. ``file`` converts it from that Debian package.
    """

    path: Path
    version: str
    architecture: str
    libc: str
    """The oldest version of the GNU C library with which it works."""
    format: Format = "deb"
    build_directory: Path | None = None
    """Where a Debian package may be converted to an RPM."""
    source: Package | None = None
    """The Debian package from which this RPM is converted."""

    @property
    def machine(self) -> str:
        """The architecture as ``uname -m`` prints it."""
        return MACHINES.get(self.architecture, self.architecture)

    def name_for(self, machine: str, format: Format) -> str:
        """The file name of this version's package for the architecture that ``uname -m`` prints."""
        return file_name(self.version, _ARCHITECTURES.get(machine, machine), format)

    def for_host(self, machine: str, format: Format) -> Package:
        """The package that fits such a host, if there is one; otherwise this package, so the caller must
        still check the result.

        A release's RPM is signed, so it takes precedence over a converted Debian package.
        """
        if found := self._find(machine, format):
            return found
        # If a Debian package is found now, the missing format was RPM, so plan a conversion.
        source = self._find(machine, "deb")
        if source is None or self.build_directory is None:
            return self
        path = self.build_directory / self.name_for(machine, "rpm")
        return replace(source, path=path, format="rpm", source=source)

    def _find(self, machine: str, format: Format) -> Package | None:
        """The package with this architecture and format: this package, or a file in the same directory."""
        if (machine, format) == (self.machine, self.format):
            return self
        if machine not in _ARCHITECTURES:
            return None
        other = self.path.with_name(self.name_for(machine, format))
        return read(other) if other.is_file() else None

    def file(self) -> Path:
        """Its file, which is built now if this is the installed or a converted package. Raises UserError."""
        with _BUILDING, _user_errors(self.path, "write"):
            if not path_exists(self.path):
                unfinished = self.path.with_suffix(".unfinished")  # other threads look for the file
                if self.source is None:
                    deb.make(unfinished)
                else:
                    convert(self.source, unfinished)
                unfinished.rename(self.path)
        return self.path


def file_name(version: str, architecture: str, format: Format) -> str:
    """The name of a package in a release. ``architecture``: Debian's name."""
    if format == "rpm":
        return f"tulle-{version}-{rpm.RELEASE}.{MACHINES[architecture]}.rpm"
    return f"tulle_{version}_{architecture}.deb"


def is_packaged() -> bool:
    """Whether this executable belongs to an installed package, from which it can be rebuilt."""
    return sys.prefix == deb.PREFIX and path_exists(deb.PLACE / "files")


def installed(build_directory: Path) -> Package:
    """The package that is installed here. Its file is built in ``build_directory`` on first use."""
    return _described(build_directory / "tulle.deb", (deb.PLACE / "control").read_text(), build_directory)


def read(path: Path, build_directory: Path | None = None) -> Package:
    """Read what a package file says about itself. Raises UserError."""
    with _user_errors(path, "read"), path.open("rb") as file:
        if file.read(len(rpm.MAGIC)) != rpm.MAGIC:
            return _described(path, deb.read_control(file), build_directory)
        identity = rpm.read(file)
        if identity is None:
            raise UserError(f"{path} is not the package of tulle")
        architecture = _ARCHITECTURES[identity.machine]
        return Package(path, identity.version, architecture, identity.libc, "rpm", build_directory)


def convert(source: Package, target: Path, compression: int = deb.FAST_COMPRESSION) -> None:
    """Write the RPM with the content of a Debian package. Raises UserError."""
    with (
        _user_errors(source.path, "convert"),
        source.file().open("rb") as file,
        deb.open_data(file) as archive,
        target.open("wb") as output,
    ):
        rpm.write(output, rpm.Identity(source.version, source.machine, source.libc), archive, compression)


@contextmanager
def _user_errors(path: Path, action: str) -> Generator[None]:
    try:
        yield
    except ValueError, KeyError, EOFError, tarfile.TarError, zlib.error:
        raise UserError(f"{path} is not a package that this version can install") from None
    except OSError as error:
        raise UserError(f"cannot {action} {path}: {(error.strerror or str(error)).lower()}") from None


def _described(path: Path, control: str, build_directory: Path | None) -> Package:
    """The package that the text of a Debian control file describes. Raises UserError."""
    fields = dict(re.findall(r"^(\S+): (.*)$", control, re.MULTILINE))
    libc = re.search(r"libc6 \(>= ([\d.]+)\)", fields.get("Depends", ""))
    if fields.get("Package") != "tulle" or libc is None:
        raise UserError(f"{path} is not the package of tulle")
    return Package(path, fields["Version"], fields["Architecture"], libc[1], "deb", build_directory)


def _write_installed(target: Path) -> None:
    if target.suffix != ".rpm":
        deb.make(target)
        return
    with tempfile.TemporaryDirectory(prefix="tulle-") as directory:
        convert(installed(Path(directory)), target)


if __name__ == "__main__":
    _write_installed(Path(sys.argv[1]))
