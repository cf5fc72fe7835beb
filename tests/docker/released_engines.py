"""Docker hosts whose daemons run a released version."""

import pytest

from e2e.releases import ReleasedHost
from lab.engines import EngineHost
from lab.host import Host
from lab.released import released_source


class ReleasedEngineHost(ReleasedHost, EngineHost):
    pass


def use_released(host: Host, commit: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """Run the daemon and commands of this commit on a host, until ``monkeypatch`` is undone."""
    current = host.environment()
    released = current | {"PYTHONPATH": str(released_source(commit))}
    monkeypatch.setattr(host, "environment", lambda: released)
