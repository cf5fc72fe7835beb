"""What changes the whole machine: its kernel loses WireGuard, or its clock is set back."""

import secrets
import time
from collections.abc import Generator
from contextlib import contextmanager
from pathlib import Path

import pytest

from e2e.wireguard_lab import PASSWORD, transports
from lab import Host, Lab, machine, probe, wait_until
from lab.namespace import run
from lab.wiretap import Wiretap
from tulle.host.wireguard.device import NO_MODULE, is_available

pytestmark = [
    pytest.mark.wireguard,
    pytest.mark.skipif(not machine.is_guest(), reason=f"{probe.GUEST_ONLY}changes the machine"),
]

BLOCKED = Path("/run/modprobe.d/tulle-test.conf")


@contextmanager
def without_module() -> Generator[None]:
    """Unload the kernel's WireGuard, with all its devices, and let nobody load it."""
    BLOCKED.parent.mkdir(exist_ok=True)
    BLOCKED.write_text("install wireguard /bin/false\n")
    try:
        run(["modprobe", "--remove", "wireguard"])
        assert not is_available()
        yield
    finally:
        BLOCKED.unlink()


def test_without_the_module_frames_leave_by_the_sleeve_or_not_at_all(lab: Lab) -> None:
    """Unloaded while the daemons run, and missing when they start. Pings with a marker go on all the time."""
    hosts = one, two = lab.cluster(2, "--password", PASSWORD)
    here, there = (host.container("box") for host in hosts)
    one.attach(here)
    address = two.attach(there).ip
    marker = secrets.token_bytes(16)
    wait_until(lambda: all(transports(host) == {"wireguard"} for host in hosts), 60)
    with Wiretap(one, "eth0") as wire, Wiretap(here, "tulle0") as inside:
        stream = here.ping_stream(address, lab.directory / "ping.log", marker)

        def goes_on() -> bool:
            answers = stream.replies
            return wait_until(lambda: stream.replies > answers + 20, 60, "pings go on")

        assert goes_on()
        one.ip("link delete tulle-wg")
        assert goes_on()
        with without_module():
            wait_until(lambda: all(transports(host) == {"sleeve"} for host in hosts), 60)
            assert goes_on()
            wait_until(lambda: f"wireguard: {NO_MODULE}" in one.view("connections"))
        wait_until(lambda: all(transports(host) == {"wireguard"} for host in hosts), 60, "the module is back")
        assert goes_on()
        one.kill()
        with without_module():
            one.relaunch()
            wait_until(lambda: transports(one) == transports(two) == {"sleeve"}, 60)
            wait_until(lambda: f"wireguard: {NO_MODULE}" in one.view("connections"))
            assert goes_on()
        stream.stop()
        wait_until(lambda: inside.heard(marker), what="the marker in clear where it is born")
        assert not wire.heard(marker)


def handshake(host: Host) -> int:
    """When the last one was with the only peer."""
    return int(host.run("wg", "show", "tulle-wg", "latest-handshakes").stdout.split()[-1])


def test_hosts_use_wireguard_again_after_their_clocks_were_set_back(lab: Lab) -> None:
    """The kernel refuses a handshake that is dated before the last one that the same host began."""
    day = 86_400
    hosts = lab.cluster(2, "--password", PASSWORD)
    for host in hosts:  # each has begun one
        wait_until(lambda: all(transports(each) == {"wireguard"} for each in hosts), 60)
        before = handshake(host)
        time.sleep(1)  # `wg` shows whole seconds, so the next handshake must be in a later one
        host.ip("link set tulle-wg down", "link set tulle-wg up")
        wait_until(lambda host=host, before=before: handshake(host) > before)  # type: ignore[misc]
    wait_until(lambda: all(transports(host) == {"wireguard"} for host in hosts), 60)
    time.clock_settime(time.CLOCK_REALTIME, time.time() - day)
    try:
        for host in hosts:
            host.ip("link set tulle-wg down", "link set tulle-wg up")  # ends the session
        wait_until(lambda: all(transports(host) == {"sleeve"} for host in hosts), 60, "the handshake fails")
        wait_until(lambda: all(transports(host) == {"wireguard"} for host in hosts), 120, "a new handshake")
    finally:
        time.clock_settime(time.CLOCK_REALTIME, time.time() + day)
