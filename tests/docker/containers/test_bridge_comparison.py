"""A container sees on tulle what it sees on its engine's bridge, on the host that created the network and on
a second one. The table in docs/dev/docker.md has every difference, and nothing else.
"""

import sys
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from typing import NamedTuple

import pytest
from comparison import dns_server, questions
from comparison.sites import Cli, Site

from lab import Container, Host, Lab, Mode, podman, wait_until
from lab.engines import CLIENT, joined_engines

# Three sites answer every question in one test, which takes about 6 minutes on an idle machine.
pytestmark = [pytest.mark.mode(Mode.ALWAYS_IPV6), pytest.mark.timeout(1800)]

PAGE = Path(__file__).parents[3] / "docs" / "dev" / "docker.md"
HEADING = "## Differences from a bridge\n"
OUTSIDE = "10.99.0.53"


class Difference(NamedTuple):
    """The answers in a row of the table."""

    bridge: str
    tulle: str


def documented(*engine_names: str) -> dict[str, Difference]:
    """The rows for an engine, by question. A row applies to all engines unless it has one in parentheses.

    An answer is the first sentence of its cell.
    """
    section = PAGE.read_text().partition(HEADING)[2].partition("\n#")[0]
    rows = [line.strip("| ").split(" | ") for line in section.splitlines() if line.startswith("|")]
    found = {}
    for case, *cells in rows[2:]:
        title, _, engine = case.removesuffix(")").partition(" (")
        if engine in ("", *engine_names):
            bridge, tulle = (cell.partition(". ")[0].strip("`") for cell in cells)
            found[title] = Difference(bridge, tulle)
    return found


def add_outside(lab: Lab, hosts: Sequence[Host]) -> Container:
    """The hosts' router, which is a DNS server too."""
    router = lab.container("outside")
    lab.switch.plug(router, "eth0", "poutside")
    router.ip(f"address add {questions.OUTSIDE_6}/64 dev eth0 nodad")
    for address in (OUTSIDE, questions.OTHER_SERVER):
        router.ip(f"address add {address}/24 dev eth0", "link set lo up")
        router.start(sys.executable, dns_server.__file__, questions.EXTERNAL_NAME, address)
    for host in hosts:
        host.ip(f"route add default via {OUTSIDE}", f"address add fd99::{host.number}/64 dev eth0 nodad")
    return router


def answers(site: Site, accepted: Callable[[str, str], bool]) -> dict[str, str]:
    """Other hosts learn of a container later, so each question is asked until its answer is accepted."""
    found: dict[str, str] = {}

    def ask(title: str, answer: Callable[[], str]) -> bool:
        found[title] = answer()
        assert accepted(title, found[title]), f"the answer is {found[title]!r}"
        return True

    for group in questions.ALL:
        for title, answer in group(site):
            wait_until(partial(ask, title, answer), what=f"{site.title}: {title}")
    return found


def compare(
    first: Cli, second: Cli, outside: Container, differences: dict[str, Difference], is_current_docker: bool
) -> None:
    def site(title: str, number: int, driver: str, here: Cli, there: Cli) -> Site:
        return Site(title, number, driver, here, there, first, OUTSIDE, outside, is_current_docker)

    def accepted_on_bridge(title: str, answer: str) -> bool:
        """A question whose answer is negative everywhere would compare nothing."""
        return answer == differences[title].bridge if title in differences else answer not in ("", "0", "no")

    on_bridge = answers(site("bridge", 1, "bridge", first, first), accepted_on_bridge)
    assert differences.keys() <= on_bridge.keys(), "each row of the table is a question"
    assert all(row.bridge != row.tulle for row in differences.values())
    expected = on_bridge | {title: row.tulle for title, row in differences.items()}

    def check(site: Site) -> None:
        assert answers(site, lambda title, answer: answer == expected[title]) == expected

    check(site("first host", 2, "tulle", first, second))
    check(site("second host", 3, "tulle", second, first))


def test_docker_containers_behave_as_on_a_bridge(lab: Lab) -> None:
    engines = joined_engines(lab, 2)
    outside = add_outside(lab, lab.hosts)
    is_current = int(engines[0].api("GET", "/version")[1]["Version"].partition(".")[0]) >= 28
    client = "docker" if is_current else CLIENT  # scripts/test-docker puts the engine's own first in PATH
    first, second = (Cli(engine.host, client) for engine in engines)
    differences = documented("Docker", "Docker 28") if is_current else documented("Docker")
    compare(first, second, outside, differences, is_current)
    assert "ip_range" not in first.host.view("status") + second.host.view("status")


@pytest.mark.skipif(bool(podman.missing()), reason=podman.missing())
def test_podman_containers_behave_as_on_a_bridge(lab: Lab) -> None:
    hosts = [lab.host(kind=podman.NewPodmanHost) for _ in range(2)]
    outside = add_outside(lab, hosts)
    hosts[0].launch()
    hosts[1].launch(hosts[0])
    lab.wait_connected(hosts)
    first, second = (Cli(host, "podman") for host in hosts)
    compare(first, second, outside, documented("Podman"), is_current_docker=False)
