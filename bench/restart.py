"""How long a Docker container cannot resolve new names while its host's daemon restarts."""

import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import dns.exception
import dns.message
import dns.query

from bench.effort import effort
from lab.engines import Engine
from tulle.host.containers import namespace

LOOKUP_PAUSE = 0.02
_DOCKER_DNS = "127.0.0.11"


def restart_seconds(engine: Engine, container: str, name: str) -> float:
    """From the stop signal until the container resolves a name of another host, which Docker cannot do."""
    host, pid = engine.host, engine.pid(container)
    assert host.process is not None
    began = time.perf_counter()
    host.process.terminate()
    host.process.wait()  # with a timeout, Python would look only every 50 ms
    with ThreadPoolExecutor(1) as thread:
        answer = thread.submit(_wait_for_answer, pid, name)
        host.relaunch(wait=False)  # the lab waits by requesting reports, which would slow the daemon
        seconds = answer.result() - began
    host.wait_ready()
    time.sleep(effort(2, 0))  # the daemon finishes its start
    return seconds


def _wait_for_answer(pid: int, name: str) -> float:
    """Returns when it came. The calling thread stays in the network namespace of the process."""
    with open(f"/proc/{pid}/ns/net", "rb") as netns:
        namespace.enter(netns.fileno())
    # The kernel's cache leaves a query with an unknown EDNS flag to the daemon.
    query, deadline = dns.message.make_query(name, "A", ednsflags=1), time.monotonic() + 60
    while time.monotonic() < deadline:
        with suppress(dns.exception.Timeout, OSError):
            if dns.query.udp(query, _DOCKER_DNS, timeout=5 * LOOKUP_PAUSE).answer:
                return time.perf_counter()
        time.sleep(LOOKUP_PAUSE)
    raise TimeoutError(f"{name} does not resolve after a restart of the daemon")
