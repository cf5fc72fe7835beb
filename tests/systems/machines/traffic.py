"""Continuous requests from the LAN through Docker's ``ports:``, and from there to the other machine."""

import time
from concurrent.futures import ThreadPoolExecutor
from threading import Event
from typing import Self

from lab import wait_until
from systems.machines.project import Project
from systems.machines.qemu import PROBE_PAUSE, TIMEOUT

RELAY = "nc -ll -p 80 -e nc {} 81"
SERVER = "mkdir /www; echo served >/www/index.html; httpd -f -p 81 -h /www"
MAX_SECONDS = 20
"""For one request. An emulated CPU that installs a package is slow."""


class Traffic:
    """A container on each machine publishes ``port``. The second relays to the first by its address,
    because names do not resolve while a daemon restarts."""

    def __init__(self, project: Project, port: int) -> None:
        self._project, self._port, self._name = project, port, f"ports-{port}"
        self._pool, self._stopped = ThreadPoolExecutor(), Event()
        self._failures: list[str] = []
        self._rounds = 0

    def __enter__(self) -> Self:
        first, second = self._project.machines
        run = f"docker run -d --name {self._name} --network shop_default"
        first.sh(f"{run} -p {self._port}:81 adminer sh -c '{SERVER}'")
        template = "{{.NetworkSettings.Networks.shop_default.IPAddress}}"
        server = first.sh(f"docker inspect -f '{template}' {self._name}").stdout.strip()
        second.sh(f"{run} -p {self._port}:80 adminer {RELAY.format(server)}")
        wait_until(lambda: not self._request_both(), TIMEOUT, f"port {self._port} serves", interval=3)
        self._client = self._pool.submit(self._repeat)
        return self

    def __exit__(self, *error: object) -> None:
        self._stopped.set()
        self._pool.shutdown()
        for machine in self._project.machines:
            machine.sh(f"docker rm -f {self._name}")
        self._client.result()

    def failures(self) -> list[str]:
        """Of all requests so far, including one that begins after this call."""
        rounds = self._rounds
        wait_until(lambda: self._rounds > rounds + 1, TIMEOUT, "further requests", interval=1)
        print(f"port {self._port}: {len(self._failures)} of {2 * self._rounds} requests failed")
        return list(self._failures)

    def _repeat(self) -> None:
        while not self._stopped.wait(PROBE_PAUSE):
            self._failures += self._request_both()
            self._rounds += 1

    def _request_both(self) -> list[str]:
        """Returns the failures."""
        failures = []
        for machine in self._project.machines:
            url = f"http://{machine.address}:{self._port}/"
            curl = ("curl", "-fsS", "--noproxy", "*", "--max-time", str(MAX_SECONDS), url)
            response = self._project.lan.run(*curl, check=False)
            if response.stdout != "served\n":
                failures.append(f"{time.strftime('%X')} {url}: {response.stderr.strip()}")
        return failures
