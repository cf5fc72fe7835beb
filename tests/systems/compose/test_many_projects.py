"""A cluster has more Compose projects than Docker has subnets, with Docker's default configuration."""

from functools import partial

import pytest
from compose_executable import executable
from updated_project import Project, server

from lab import Lab, wait_until
from lab.engines import IMAGE, Engine, joined_engines


def create_bridges(engine: Engine, count: int) -> None:
    for number in range(count):
        status, response = engine.api("POST", "/networks/create", {"Name": f"local{number}"})
        assert status == 201, response


def reaches(engine: Engine, project: Project) -> bool:
    command = "run", "--rm", "--network", project.network, IMAGE, "timeout", "5", "wget", "-qO-", "web"
    return engine.docker(*command).stdout.strip() == project.name


def test_bridges_of_other_hosts_leave_room_for_projects(lab: Lab) -> None:
    first, second = joined_engines(lab, 2)
    create_bridges(first, 28)
    wait_until(lambda: "172.31.255.255" in second.host.run("ip", "route").stdout, what="they are reserved")
    project = Project(executable("docker-compose"), "shop", {"web": server("shop")})
    project.compose(second, "up", "--detach")
    first.wait_network(project.network)
    assert project.address(second, "web").startswith("10.")
    wait_until(partial(reaches, first, project), what="the project works")
    for number in range(28):  # faster than tulle replaces them, and more than Docker has subnets left
        status, response = second.api("POST", "/networks/create", {"Name": f"n{number}", "Driver": "tulle"})
        assert status == 201, response
    wait_until(lambda: "192.168." not in str(second.api("GET", "/networks")), 60, "all are replaced")
    create_bridges(second, 12)


@pytest.mark.long
@pytest.mark.timeout(1800)
def test_a_hundred_projects_on_three_hosts(lab: Lab) -> None:
    engines, program = joined_engines(lab, 3), executable("docker-compose")
    projects = [Project(program, f"p{number}", {"web": server(f"p{number}")}) for number in range(100)]
    for number, project in enumerate(projects):
        project.compose(engines[number % 3], "up", "--detach")
        for engine in engines:
            engine.wait_network(project.network)
    for number, project in list(enumerate(projects))[::7]:
        wait_until(partial(reaches, engines[(number + 1) % 3], project), what=project.name)
    for engine in engines:
        create_bridges(engine, 10)
        engine.host.tulle("status", "--check", "--ignore", "host-overloaded")
