"""What changes cost one node of a large cluster: the daemon's watches and policy code with the real kernel.

Run as a process of its own in an empty network namespace; it prints JSON. A timer of one millisecond runs
throughout. Its longest delay is how long the event loop was blocked.
"""

import asyncio
import gc
import json
import statistics
import sys
import tempfile
import time
from collections import defaultdict
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from pathlib import Path
from random import Random
from typing import Any

from bench.kubernetes import api_server
from bench.kubernetes.api_server import FIRST_ADDRESS, PODS, POLICIES, Json
from tulle.features.kubernetes.client import Client
from tulle.features.kubernetes.policies import Policies
from tulle.host.firewall.pods_policy import KernelSupport
from tulle.resources.network_policy.pod_index import Sandbox

ROUNDS = 30
_TICK = 0.001
_QUIET = 0.07
"""Seconds between two changes, so that the daemon does not write them as one batch."""


class _Node:
    """The node n0. Times are in milliseconds, by step."""

    def __init__(self, client: Client, events: asyncio.StreamWriter) -> None:
        self._events = events
        self._sandboxes = {
            int(FIRST_ADDRESS + number): Sandbox(_key(api_server.pod(number, app, node)), f"veth{number}")
            for number, app, node in api_server.placements()
            if node == 0
        }
        self.policies = Policies(client, "n0", self._sandboxes.copy, "tulle", KernelSupport())
        self.durations: dict[str, list[float]] = defaultdict(list)
        self.loop_delays: dict[str, float] = defaultdict(float)

    async def measure(self) -> None:
        policies, pods, rng = self.policies, self.policies.watches[0], Random(2)
        async with self._step("first list"):
            await _until(lambda: policies.is_in_force)
        async with self._step("relist"):
            self._events.write(b'{"type":"ERROR","object":{"code":410}}\n')
            await _until(lambda: not pods.is_current)
            await _until(lambda: pods.is_current)
        for number in range(PODS, PODS + ROUNDS):
            await self._remote_pod(api_server.pod(number, rng.randrange(POLICIES), 1))
            await self._local_pod(number + ROUNDS, rng.randrange(POLICIES))
        async with self._step("garbage collection"):
            gc.collect()

    async def _remote_pod(self, pod: Json) -> None:
        for event in ("ADDED", "DELETED"):
            async with self._step("pod on another node"):
                await self._send(event, pod)

    async def _local_pod(self, number: int, application: int) -> None:
        """Its sandbox comes and goes, which mostly adds and removes the chains of its policy."""
        pod, address = api_server.pod(number, application, 0) | {"status": {}}, FIRST_ADDRESS + number
        await self._send("ADDED", pod)
        async with self._step("pod on this node"):
            assert not self.policies.is_listed(int(address))
            async with self.policies.protecting(_key(pod), address):
                self._sandboxes[int(address)] = Sandbox(_key(pod), f"veth{number}")
        async with self._step("pod on this node"):
            del self._sandboxes[int(address)]
            await self.policies.reconcile()
        await self._send("DELETED", pod)

    async def _send(self, event: str, pod: Json) -> None:
        """Returns when the kernel has the change."""
        before = self.policies.ruleset
        self._events.write(json.dumps({"type": event, "object": pod}).encode() + b"\n")
        await _until(lambda: self.policies.ruleset is not before)

    @asynccontextmanager
    async def _step(self, name: str) -> AsyncIterator[None]:
        async def tick() -> None:
            while True:
                due = time.perf_counter() + _TICK
                await asyncio.sleep(_TICK)
                self.loop_delays[name] = max(self.loop_delays[name], (time.perf_counter() - due) * 1000)

        if self.policies.is_in_force:
            await asyncio.sleep(_QUIET)
        timer = asyncio.create_task(tick())
        await asyncio.sleep(0)
        began = time.perf_counter()
        yield
        self.durations[name].append((time.perf_counter() - began) * 1000)
        await asyncio.sleep(2 * _TICK)  # the timer sees the end of the step
        timer.cancel()


def _key(pod: Json) -> str:
    return "{namespace}/{name}".format(**pod["metadata"])


async def _until(condition: Callable[[], bool]) -> None:
    async with asyncio.timeout(60):
        while not condition():  # noqa: ASYNC110 - the daemon has no event for it
            await asyncio.sleep(_TICK)


async def measure(account: Path) -> dict[str, Any]:
    pipe = asyncio.subprocess.PIPE
    server = await asyncio.create_subprocess_exec(
        sys.executable, "-m", api_server.__name__, stdin=pipe, stdout=pipe
    )
    assert server.stdin is not None
    assert server.stdout is not None
    client = Client(f"http://127.0.0.1:{int(await server.stdout.readline())}", account)
    node = _Node(client, server.stdin)
    gc.freeze()  # as the daemon does after its imports
    tasks = [asyncio.create_task(part.run()) for part in (node.policies, *node.policies.watches)]
    try:
        await node.measure()
    finally:
        for task in tasks:
            task.cancel()
        await asyncio.wait(tasks)
        await client.close()
        server.stdin.close()
        await server.wait()
    return {
        step: {"median": statistics.median(times), "max": max(times), "loop delay": node.loop_delays[step]}
        for step, times in node.durations.items()
    }


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as directory:
        for name in ("token", "namespace"):
            Path(directory, name).write_text("bench")
        print(json.dumps(asyncio.run(measure(Path(directory)))))
