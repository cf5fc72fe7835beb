"""What a guard must pass: each connection of the matrix that works in the previous release still works.

`scripts/stress previous-isolation` runs it. RELEASE can also be a commit.
"""

import os
import re
from collections import defaultdict
from collections.abc import Callable
from pathlib import Path

import pytest

from lab.released import released_source
from testlib.isolation.connections import Connection
from testlib.isolation.whole import whole_site

pytestmark = [pytest.mark.long, pytest.mark.netns, pytest.mark.timeout(1800)]

ROOT = Path(__file__).parents[3]


def _is_forwarded_by_exposed_host(connection: Connection) -> bool:
    """Other machines routed the address range through an exposed host."""
    return connection.client in ("lan", "vm", "vpn-client") and connection.server in (
        "guest",
        "loner",
        "mixed",
    )


SECURITY_FIXES: dict[str, Callable[[Connection], bool]] = {
    "`daemon expose` opened the shared network to the LAN": _is_forwarded_by_exposed_host,
}
"""The connections that have ended on purpose, by their words in CHANGELOG.md. Empty it after a release."""


def _release() -> str:
    if (commit := os.environ.get("RELEASE", "previous")) != "previous":
        return commit
    return re.findall(r"^commit (\w+)", (ROOT / "tests/data/previous_release.txt").read_text(), re.MULTILINE)[
        0
    ]


def test_each_listed_fix_is_in_the_changelog() -> None:
    changelog = " ".join((ROOT / "CHANGELOG.md").read_text().split())
    assert [words for words in SECURITY_FIXES if words not in changelog] == []


def test_each_connection_of_the_previous_release_works() -> None:
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("PYTHONPATH", str(released_source(_release())))
        with whole_site() as stages:
            before = {stage.name: stage.matrix.connections(stage.working, stage.clients) for stage in stages}
    lost, closed = defaultdict(list), {words: set[str]() for words in SECURITY_FIXES}
    with whole_site() as stages:
        for stage in stages:
            missing = stage.matrix.missing(before[stage.name], stage.working, stage.clients)
            print(f"{stage.name}: {len(missing)} of {len(before[stage.name])} connections have ended")
            for one in sorted(missing):
                path = f"{one.client} no longer reaches {one.server}:{one.port}"
                if fixes := [words for words, is_meant in SECURITY_FIXES.items() if is_meant(one)]:
                    closed[fixes[0]].add(path)
                else:
                    lost[f"{stage.name}: {path}"].append(one)
    for words, paths in closed.items():
        print(f"{words}:", *sorted(paths), sep="\n    ")
    assert not lost, "\n".join(f"{path} with {len(all_)} probes: {all_[0]}" for path, all_ in lost.items())
    assert all(closed.values()), "a listed fix has closed nothing"
