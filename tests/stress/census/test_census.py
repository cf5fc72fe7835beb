"""While jobs come and go, everything on a host stays flat, unless ``bounded_tables`` lists it."""

import itertools
import os
import shutil
import time
from collections import Counter
from collections.abc import Callable, Sequence
from fnmatch import fnmatchcase
from pathlib import Path

import pytest

from lab import Host, Lab, engines, podman, wait_until
from lab.small_api_server import ApiServer, start_nodes
from stress.census.bounded_tables import BOUNDED
from stress.census.counting import count_everything

pytestmark = [
    pytest.mark.long,
    pytest.mark.netns,
    pytest.mark.skipif(not shutil.which("bpftool"), reason="needs bpftool"),
]

WARM_UP, ROUND = 2, 4
"""Numbers of jobs."""
PATIENCE = 120
"""Seconds for which the remains of a job may stay."""


@pytest.fixture(autouse=True)
def _counting_daemons(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PYTHONPATH", str(Path(__file__).parent), prepend=os.pathsep)


def leaks(hosts: Sequence[Host], job: Callable[[int], None]) -> dict[str, int]:
    """What has grown in each of two rounds of jobs, and by how much. Some tables grow once after a start."""
    numbers = itertools.count()

    def count_after(jobs: int) -> dict[Host, Counter[str]]:
        for number in itertools.islice(numbers, jobs):
            job(number)
        return {host: count_everything(host) for host in hosts}

    before, between, after = count_after(WARM_UP), count_after(ROUND), count_after(ROUND)
    deadline, patterns = time.monotonic() + PATIENCE, [name for names in BOUNDED.values() for name in names]

    def grown(now: dict[Host, Counter[str]]) -> dict[str, int]:
        return {
            f"{name} on {host.short}": more
            for host in hosts
            for name, more in sorted(((between[host] - before[host]) & (now[host] - between[host])).items())
            if more >= ROUND - 1 and not any(fnmatchcase(name, pattern) for pattern in patterns)
        }

    found = grown(after)
    while found and time.monotonic() < deadline:
        time.sleep(10)
        found = {name: more for name, more in grown(count_after(0)).items() if name in found}
    return found


@pytest.mark.skipif(bool(engines.missing()), reason=engines.missing())
def test_host_state_stays_flat_with_docker_projects_and_cron_jobs(lab: Lab) -> None:
    one, two = engines.joined_engines(lab, 2)
    two.run("server", options=["--network", "tulle"])
    server = two.inspect("server")["NetworkSettings"]["Networks"]["tulle"]

    def job(number: int) -> None:
        project, test, database = f"ci{number}", f"test{number}", f"ci{number}-db-1"
        labels = [f"com.docker.compose.project={project}", "com.docker.compose.service=db"]
        labels += [f"tulle.publish={8000 + number}:80", f"tulle.allow={test}"]
        one.docker("network", "create", "-d", "tulle", project)
        one.run(database, options=["--network", project, *(f"--label={label}" for label in labels)])
        two.wait_network(project)
        ping = engines.IMAGE, "sh", "-c", 'until ping -c1 -W1 "$0"; do sleep 0.2; done'
        two.docker("run", "--rm", "--name", test, "--network", project, *ping, database)
        one.docker("rm", "--force", database)
        one.docker("run", "--rm", "--network", "tulle", *ping, "server")
        one.docker("network", "rm", project)

    found = leaks([one.host, two.host], job)
    assert server["MacAddress"] in {row["Mac"] for row in one.host.report()["Router"]["MACs"]}
    two.docker("restart", "-t", "0", "server")
    restarted = two.inspect("server")["NetworkSettings"]["Networks"]["tulle"]
    assert (found, restarted["IPAddress"]) == ({}, server["IPAddress"])


@pytest.mark.skipif(bool(podman.missing()), reason=podman.missing())
def test_host_state_stays_flat_with_podman_jobs(lab: Lab) -> None:
    one, two = lab.host(kind=podman.PodmanHost), lab.host()
    one.launch()
    two.launch(one)
    lab.wait_connected([one, two])
    two.attach(client := two.container("client"))

    def job(number: int) -> None:
        name = f"job{number}"
        one.start_container(name, "--network", "tulle", "-p", f"{8000 + number}:80")
        wait_until(lambda: client.pings(name, wait=1), what=f"{name} is reachable")
        one.podman("rm", "--force", "--time", "0", name)

    assert leaks([one, two], job) == {}


def test_host_state_stays_flat_with_pods(lab: Lab) -> None:
    with ApiServer(lab) as api:
        one, two = start_nodes(lab, api, 2)
        client, _ = two.pod("client")

        def job(number: int) -> None:
            sandbox, address = one.pod(f"job{number}")
            wait_until(lambda: client.pings(address, wait=1), what="the pod is reachable")
            one.delete_pod(f"job{number}")
            sandbox.delete()
            api.delete(("pods", "default", f"job{number}"))

        assert leaks([one, two], job) == {}
