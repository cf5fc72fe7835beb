"""Hosts that run a released version, unpacked from the repository's history."""

from pathlib import Path

from lab import Host, Lab
from lab.released import released_source

PREVIOUS_RELEASE = "3f88ec1f0"
VERSION_0_15 = "8eb74acb9"
"""No longer a peer, but hosts still have the state that it stored."""
ROOT = Path(__file__).resolve().parents[2]
PASSWORD = "the-same-everywhere"


class ReleasedHost(Host):
    """A host that runs the released version until ``upgraded`` is set."""

    upgraded = False

    def environment(self) -> dict[str, str]:
        """Python finds the sources of the released version before the installed ones."""
        source = {} if self.upgraded else {"PYTHONPATH": str(self.directory / "src")}
        return super().environment() | source


def released_host(lab: Lab, commit: str = PREVIOUS_RELEASE) -> ReleasedHost:
    host = lab.host(kind=ReleasedHost)
    unpack_release(host, commit)
    return host


def unpack_release(host: Host, commit: str = PREVIOUS_RELEASE) -> None:
    (host.directory / "src").unlink(missing_ok=True)
    (host.directory / "src").symlink_to(released_source(commit))
