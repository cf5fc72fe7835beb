"""`make demo` shows something on every machine."""

import sys
from pathlib import Path

import pytest

from lab.namespace import run

DEMO = [sys.executable, Path(__file__).parents[3] / "demo" / "demo.py"]
IN_A_CONTAINER = ["setpriv", "--bounding-set=-net_admin,-sys_admin,-bpf", "--inh-caps=-all"]


def test_without_user_namespaces_it_is_a_simulation() -> None:
    forbid = 'echo 0 >/proc/sys/user/max_user_namespaces && exec "$@"'  # only within the new namespace
    printed = run(["unshare", "--map-root-user", "sh", "-c", forbid, "sh", *IN_A_CONTAINER, *DEMO]).stdout
    assert printed.lstrip().startswith("This is a SIMULATION")
    assert "checks of the simulation succeeded" in printed
    assert "sudo make demo" in printed


@pytest.mark.long
@pytest.mark.timeout(600)
def test_without_privileges_it_runs_real_daemons_in_a_user_namespace() -> None:
    printed = run([*IN_A_CONTAINER, *DEMO], timeout=500).stdout
    assert "`web` fails over to host2 and host3" in printed
    assert "SIMULATION" not in printed
    assert "all connections are encrypted" in printed
    assert "at boot" not in printed
    notes = [line for line in printed.splitlines() if "note:" in line]
    assert len(notes) == len(set(notes))
