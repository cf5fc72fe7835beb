"""The engine's state, not a time limit, tells whether a container is still starting."""

import asyncio
import shutil

from lab import Lab, wait_until
from lab.engines import IMAGE, Engine
from tulle.runtimes.docker.client import DockerClient

RUNTIME = """#!/bin/sh
case " $* " in *" create "*) touch {gate}; while [ -e {gate} ]; do sleep 0.1; done ;; esac
exec {runc} "$@"
"""


def test_the_engine_is_busy_until_the_container_has_started(lab: Lab) -> None:
    gate, runtime = lab.directory / "gate", lab.directory / "slow-runc"
    runtime.write_text(RUNTIME.format(gate=gate, runc=shutil.which("runc")))
    runtime.chmod(0o755)
    engine = Engine(lab)
    engine.options += [f"--add-runtime=slow={runtime}"]
    engine.begin_start()
    engine.wait_ready()

    async def is_busy() -> bool:
        client = DockerClient(str(engine.socket))
        try:
            return await client.is_busy()
        finally:
            await client.close()

    starting = engine.start_docker("run", "--rm", "--runtime=slow", IMAGE, "true")
    wait_until(gate.exists, 60, "the runtime is called")
    assert asyncio.run(is_busy())
    gate.unlink()
    starting.communicate(timeout=120)
    assert not asyncio.run(is_busy())
