"""Runs a shape on a bridge, on one tulle host and split over two, and lists the differences."""

import shlex
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from lab import Lab, wait_until
from lab.engine_image import DNSMASQ
from lab.engines import Engine
from lab.namespace import CommandFailed, run
from systems.compose_files.document import Section
from systems.compose_files.facts import EXTERNAL_NAME, HOST_PORT, check_control, observe
from systems.compose_files.project import Project, project_networks
from systems.compose_files.shape import OUTSIDE, halves

SHAPES = Path(__file__).with_name("shapes")
_FIND_COMPOSE = Path(__file__).parents[3] / "scripts" / "docker-compose"
_TIMEOUTS = 1, 2, 5
"""A difference counts only if every look shows one, because the machine may be busy."""


class NotComparable(Exception):
    """The file does not start on a bridge either."""


class Comparison:
    """The README's cluster of two hosts, a host without tulle, and a machine outside."""

    def __init__(self, lab: Lab) -> None:
        self._compose = run([_FIND_COMPOSE], timeout=600).stdout.strip()
        self._outside = lab.container("outside")
        lab.switch.plug(self._outside, "eth0", "poutside")
        self._outside.ip(f"address add {OUTSIDE}/24 dev eth0")
        self._outside.start(*DNSMASQ, "--no-hosts", "--local=/#/", f"--host-record={EXTERNAL_NAME},{OUTSIDE}")
        engines = [Engine(lab) for _ in range(3)]
        *self._cluster, self._plain = engines
        pages = lab.directory / "pages"
        pages.mkdir()
        (pages / "index.html").write_text("reached\n")
        for machine in (self._outside, *(engine.host for engine in engines)):
            machine.start("busybox", "httpd", "-f", "-h", pages, "-p", str(HOST_PORT))
        for engine in engines:
            engine.host.ip(f"route add default via {OUTSIDE}")
            engine.host.resolv_conf.write_text(f"nameserver {OUTSIDE}\n")
            engine.start()
        first, second = (engine.host for engine in self._cluster)
        first.tulle("init", timeout=180)
        second.tulle(*shlex.split(first.tulle("host", "invite"))[1:], timeout=180)
        lab.wait_connected([first, second])
        for engine in self._cluster:
            engine.wait_network()

    def differences(self, name: str, shape: Section) -> dict[str, list[str]]:
        """For "one host", and for "two hosts" if the project can be split. Raises NotComparable."""
        services = list(shape["services"])
        placements = {"one host": {self._cluster[1]: services}}
        if all(split := halves(shape["services"])):
            placements["two hosts"] = dict(zip(self._cluster, split, strict=True))
        bridge = Project(self._compose, name, shape, "bridge", {self._plain: services})
        if error := _start(bridge):
            _remove(bridge, [self._plain])
            raise NotComparable(error)
        differences = {}
        # No `finally`: Ctrl-C stops the engines too, and a failed removal would hide the interrupt.
        for title, placement in placements.items():
            project = Project(self._compose, name, shape, "tulle", placement)
            differences[title] = self._compare(bridge, project)
            _remove(project, self._cluster)
            wait_until(
                lambda: not any(each.host.json("project", "ls")["claims"] for each in self._cluster),
                60,
                "the claims have ended",
            )
        _remove(bridge, [self._plain])
        return differences

    def _compare(self, bridge: Project, project: Project) -> list[str]:
        if error := _start(project):
            return [f"does not start: {error}"]
        for timeout in _TIMEOUTS:
            if not (differences := self._look(bridge, project, timeout)):
                return []
        problems = (problem for engine in self._cluster for problem in engine.host.report()["Problems"])
        return [*(f"tulle status: {problem['Text']}" for problem in problems), *differences]

    def _look(self, bridge: Project, project: Project, timeout: int) -> list[str]:
        with ThreadPoolExecutor() as pool:
            expected, actual = pool.map(lambda side: observe(side, self._outside, timeout), (bridge, project))
        check_control(expected)
        return [
            f"{fact}: {actual.get(fact)!r}, but {expected.get(fact)!r} on a bridge"
            for fact in sorted({*expected, *actual})
            if expected.get(fact) != actual.get(fact)
        ]


def _start(project: Project) -> str:
    """Returns the error, or ""."""
    try:
        project.up()
    except CommandFailed as error:
        return str(error).strip().splitlines()[-1]
    return ""


def _remove(project: Project, engines: Sequence[Engine]) -> None:
    """The next project may have the same networks and subnets, so this waits until they are gone."""

    def is_gone() -> bool:
        for engine in engines:
            for name in project_networks(engine) & project.external.keys():
                engine.api("DELETE", f"/networks/{name}")
        return not any(map(project_networks, engines))

    project.down()
    wait_until(is_gone, 60, "the networks are gone after `down`", interval=0.2)
