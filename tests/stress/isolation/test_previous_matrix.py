"""What a guard must pass: each connection of the matrix that works in the previous release still works.

`make test-isolation RELEASE=previous` runs it. RELEASE can also be a commit.
"""

import os
import re
from collections import defaultdict
from pathlib import Path

import pytest

from lab.released import released_source
from testlib.isolation.connections import Connection
from testlib.isolation.promises import SERVICE
from testlib.isolation.whole import VAULT_PORT, whole_site

pytestmark = [pytest.mark.long, pytest.mark.netns, pytest.mark.timeout(1800)]

ROOT = Path(__file__).parents[3]


def _is_client_of_ports_with_rules(connection: Connection) -> bool:
    """``vault`` allows only ``web``, which keeps its connections to the tulle addresses. IPv6 clients used to
    arrive at Docker's proxy on the host."""
    if (connection.server, connection.port) == ("h1", VAULT_PORT):
        return "IPv6" in connection.target
    is_direct = connection.client == "web" and f" {SERVICE}/" in connection.target
    return (connection.server, connection.port) == ("vault", SERVICE) and not is_direct


def _is_bound_without_default_route(connection: Connection) -> bool:
    """The attached namespaces have no default route, so they keep only their own network and their host."""
    target, *_, scope, _ = connection.target.split()
    is_outside = scope == "address" and target not in ("web", "vault", "db", "worker")
    if connection.client == "hermit":  # on an isolated network, so the host's exposed address is outside too
        is_outside = is_outside or scope == "shared"
    return connection.client in ("hermit", "loner") and bool(connection.binding) and is_outside


SECURITY_FIXES = {
    "clients of `ports:` count as `outside`": _is_client_of_ports_with_rules,
    "left through the host if the container had no default route": _is_bound_without_default_route,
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
