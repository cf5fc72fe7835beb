"""After `ip netns add` of iproute2 7, no mount below /run/netns propagates to a running daemon."""

import subprocess
import sys

import pytest

pytestmark = pytest.mark.slow

HOST = """
mount -t tmpfs none /run; mount --make-shared /run; mkdir /run/netns; mkfifo /run/started /run/added
unshare --mount --propagation slave $2 "$0" -c "$1" &
cat /run/started
mount --bind /run/netns /run/netns; mount --make-private /run/netns; mount --make-shared /run/netns
touch /run/netns/web; unshare --net=/run/netns/web true
: >/run/added
wait $!
"""
SERVICE = """
import asyncio
from tulle.host.containers.netns_lookup import find_container
open("/run/started", "w").close(); open("/run/added").read()
print(asyncio.run(find_container("netns:web")).reference)
"""
POD = """
import pathlib, signal, subprocess
from tulle.features.kubernetes.namespace_mount import NamespaceMount
subprocess.run(["mount", "--bind", "/run/netns", "/run/netns"], check=True)
signal.signal(signal.SIGTERM, lambda *_: print("exits"))
mount, stale = NamespaceMount(), pathlib.Path("/run/netns/stale")
stale.touch()
mount.exit_if_hidden(stale)
open("/run/started", "w").close(); open("/run/added").read()
mount.exit_if_hidden(pathlib.Path("/run/netns/web"))
"""
OWN_PROCESSES = "--pid --kill-child --mount-proc"


def run_beside_iproute2(daemon: str, options: str = "") -> subprocess.CompletedProcess[str]:
    command = ["unshare", *OWN_PROCESSES.split(), "sh", "-ec", HOST, sys.executable, daemon, options]
    return subprocess.run(command, capture_output=True, text=True, timeout=120, check=False)


def test_the_service_uses_the_mounts_of_the_host() -> None:
    done = run_beside_iproute2(SERVICE)
    assert done.stdout == "netns:web\n", done.stderr


def test_a_pod_exits_to_get_the_new_mount() -> None:
    done = run_beside_iproute2(POD, OWN_PROCESSES)
    assert done.stdout == "exits\n", done.stderr
    assert "tulle restarts; try again" in done.stderr
