"""Each clustered server behaves across three hosts as on a bridge, with and without ``ports:``.

A server's four projects take each step together, because most of the time goes to its failure detector. A
bridge's failure is reported first: then the test is wrong, and not tulle.
"""

import time
from collections.abc import Callable, Generator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import pytest

from lab import Lab, wait_until
from lab.engines import engines, joined_engines
from systems.applications.image import import_image
from systems.applications.project import IMAGE, Project
from systems.applications.servers import Server

pytestmark = [pytest.mark.netns, pytest.mark.timeout(3600)]


class Site:
    """Three hosts with tulle, one with only Docker, and an external client. None has a default route."""

    def __init__(self, lab: Lab) -> None:
        self.lab = lab
        self.engines = joined_engines(lab, 3)
        self.hosts = [engine.host for engine in self.engines]
        (self.bridge_engine,) = engines(lab, 1)
        self.client = lab.host()
        for engine in (*self.engines, self.bridge_engine):
            import_image(engine, IMAGE)

    @contextmanager
    def partition(self, projects: Sequence[Project]) -> Generator[None]:
        """Cut off the last member of each project."""
        last = [project.members[-1] for project in projects]
        bridged = [member for member in last if member.engine is self.bridge_engine]
        veths = [member.execute("cat", "/sys/class/net/eth0/iflink") for member in bridged]
        rules = "".join(f"iif {index} drop; oif {index} drop; " for index in veths)
        self.bridge_engine.host.nft(
            f"table bridge partition {{ chain cut {{ type filter hook forward priority 0; {rules} }}; }}"
        )
        self.lab.partition(self.hosts[:-1], self.hosts[-1:])
        try:
            yield
        finally:
            self.lab.heal()
            self.bridge_engine.host.nft("delete table bridge partition")


@pytest.fixture(scope="module")
def site() -> Generator[Site]:
    with Lab() as lab:
        yield Site(lab)


@pytest.fixture(params=Server.__subclasses__(), ids=lambda server: server.__name__)
def projects(request: pytest.FixtureRequest, site: Site) -> Generator[list[Project]]:
    made = [
        Project(request.param(), driver, hosts, has_ports)
        for driver, hosts in (("bridge", [site.bridge_engine] * 3), ("tulle", site.engines))
        for has_ports in (False, True)
    ]
    earlier_failures = request.session.testsfailed
    yield made
    if request.session.testsfailed > earlier_failures:
        print(site.lab.logs())
        for project in made:
            print(*(f"--- {member.name}\n{member.log()}" for member in project.members))
    for project in made:
        project.down()


def for_each(projects: Sequence[Project], step: Callable[[Project], None]) -> None:
    with ThreadPoolExecutor(len(projects)) as threads:
        list(threads.map(step, projects))


def test_the_cluster_forms_and_recovers(site: Site, projects: list[Project]) -> None:
    def wait_healthy(step: str) -> None:
        print(time.strftime("%X"), "after", step)
        for_each(projects, lambda project: project.wait_healthy(site.client))

    for_each(projects, Project.up)
    wait_healthy("the start")

    for index in (0, -1):  # Docker chooses the addresses on the first host, and tulle on the others
        for_each(projects, lambda project, index=index: project.recreate(project.members[index]))
        wait_healthy("a recreated member")

    with site.partition(projects):
        for_each(projects, Project.wait_split)
    wait_healthy("a partition")

    for host in (site.hosts[0], site.hosts[-1]):
        host.stop()
        host.relaunch()
        site.lab.wait_connected(site.hosts)
        wait_healthy("a daemon's restart")

    def has_no_problems() -> bool:
        problems = [problem["Text"] for host in site.hosts for problem in host.report()["Problems"] or ()]
        assert not problems
        return True

    wait_until(has_no_problems, 60)
