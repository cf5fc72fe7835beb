"""Prints, as SQL, the state file that a release writes on a host with a bit of everything. Needs root.

    PYTHONPATH=tests:tests/docker .venv/bin/python tests/e2e/compatibility/record_state.py COMMIT

The recordings in tests/data/released show that stored data opens whole in every later release.
"""

import sqlite3
import sys
from contextlib import closing
from pathlib import Path

from released_engines import ReleasedEngineHost

from e2e.releases import PASSWORD, released_host, unpack_release
from lab import Lab, Mode, wait_until
from lab.engines import Engine


def record(lab: Lab, commit: str) -> str:
    engine = Engine(lab, kind=ReleasedEngineHost)
    host = engine.host
    unpack_release(host, commit)
    engine.start()
    peer, revoked, removed = others = [released_host(lab, commit) for _ in range(3)]
    host.launch("--password", PASSWORD)
    host.attach(host.container("web"), "--hostname", "web")
    for other in others:
        other.launch("--password", PASSWORD, host)
        other.attach(other.container("db"), "--hostname", f"db-{other.short}")
    host.tulle("host", "connect", peer.address)
    host.tulle("dns", "add", "192.0.2.80", "-h", "legacy.tulle.internal")
    host.tulle("network", "create", "office", "--subnet", "10.77.0.0/24")
    engine.wait_network("office")
    engine.run("api", options=["--network", "office"])
    engine.run("attached")
    host.tulle("container", "attach", "--hostname", "attached", "attached")
    host.tulle("policy", "add", "attached", "web:80")
    host.tulle("port", "add", "8080:80", "web")
    host.tulle("host", "revoke", revoked.short)
    removed.kill()
    wait_until(lambda: host.tulle("host", "rm", "--force", removed.short) is not None, 90, interval=2)
    wait_until(lambda: f"db-{peer.short}" in host.view("dns"))
    host.stop()
    return as_sql(host.state / "tulle.db")


def as_sql(path: Path) -> str:
    with closing(sqlite3.connect(path)) as database:
        pragmas = ("application_id", "user_version")
        header = (f"PRAGMA {name}={database.execute(f'PRAGMA {name}').fetchone()[0]};" for name in pragmas)
        return "\n".join([" ".join(header), *database.iterdump()])


if __name__ == "__main__":
    with Lab(mode=Mode.BARE) as lab:
        print(record(lab, sys.argv[1]))
