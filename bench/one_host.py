"""The TCP paths of one Docker host: on a tulle network, against a bridge on a host without tulle.

Then both hosts get a *bystander*, a second project on a Docker bridge, which shows what tulle costs others.
The cases "previous" compare the first paths with a third host, which has the previous release.
"""

from bench.load import PORT, Comparison
from bench.paths import pause_firewall_check
from bench.project import DRIVERS, Project
from bench.rivals import docker_version, use_newest_docker
from bench.swarm import DockerContainer
from bench.turns import TcpPath, Turns
from lab.host import Host
from lab.lab import Lab
from lab.mode import Mode

rivals = docker_version
_LOOPBACK_PORT, _BYSTANDER_PORT = PORT + 1, PORT + 2
"""Docker's proxy has each published port."""
_Paths = dict[str, TcpPath]


def run() -> dict[str, Comparison]:
    """By path."""
    use_newest_docker()
    with Lab(mode=Mode.UNAUTHENTICATED) as lab:
        turns = Turns(lab.directory)
        projects = [Project(lab, driver) for driver in DRIVERS]
        previous = Project(lab, "tulle", is_previous_release=True)
        outsiders = [lab.host() for _ in projects]

        def compare(prefix: str, ours: _Paths, theirs: _Paths) -> dict[str, Comparison]:
            return {prefix + case: turns.compare(ours[case], theirs[case]) for case in ours}

        ours, theirs = map(_own_paths, projects, outsiders, strict=True)
        pause_firewall_check([projects[0].host, previous.host])
        found = compare("", ours, theirs) | compare("previous_", ours, _own_paths(previous, lab.host()))
        ours, theirs = map(_bystander_paths, projects, outsiders, strict=True)
        pause_firewall_check([projects[0].host])
        return found | compare("bystander_", ours, theirs)


def _own_paths(project: Project, outside: Host) -> _Paths:
    loopback = TcpPath(project.host, project.host, "127.0.0.1", _LOOPBACK_PORT)
    return _paths(project.host, project.web, project.db, outside, PORT) | {"loopback": loopback}


def _bystander_paths(project: Project, outside: Host) -> _Paths:
    return _paths(project.host, *project.add_bystander(_BYSTANDER_PORT), outside, _BYSTANDER_PORT)


def _paths(host: Host, web: DockerContainer, db: DockerContainer, outside: Host, port: int) -> _Paths:
    return {
        "containers": TcpPath(web, db, db.address, port),
        "egress": TcpPath(db, outside, outside.address, port),
        "ports": TcpPath(outside, web, host.address, port),
    }
