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
from testlib.isolation.promises import LOCAL_SERVICE
from testlib.isolation.whole import Stage, whole_site

pytestmark = [pytest.mark.long, pytest.mark.netns, pytest.mark.timeout(1800)]

ROOT = Path(__file__).parents[3]


def _is_forwarded_by_exposed_host(stage: Stage, connection: Connection) -> bool:
    """Other machines routed the shared network through an exposed host. That host itself stays reachable."""
    holder, _, _, scope, *_ = *connection.target.split(), ""
    return connection.client in ("lan", "vpn-client") and scope == "shared" and holder != stage.router


def _evades_rules_on_gwbridge(_: Stage, connection: Connection) -> bool:
    """The host connected to a container with rules on docker_gwbridge, and bound another address of its own.

    The container cannot tell that from an external client. With the default source, the port stays open.
    """
    sources = [f"h1 {interface} IPv4 address" for interface in ("eth0", "tulle", "tun0", "virbr0")]
    is_to_loopback_port = connection.target.startswith(f"vault eth1 IPv4 address {LOCAL_SERVICE}/")
    return connection.client == "h1" and connection.binding in sources and is_to_loopback_port


SECURITY_FIXES: dict[str, Callable[[Stage, Connection], bool]] = {
    "`daemon expose` opened the shared network to the LAN": _is_forwarded_by_exposed_host,
    "the host's processes, bypassed allow rules": _evades_rules_on_gwbridge,
}
"""The connections that have ended on purpose, by their words in CHANGELOG.md. Empty it after a release."""

NEW_ADDRESSES = "Automatic addresses now come from tulle's prefix"
_CHOSEN_BY_DOCKER = re.compile(r"^(web eth0|vault eth0|mixed eth1) IPv6 address")


def _with_new_addresses(connection: Connection) -> Connection:
    """In 0.16, Docker gave the containers of ``shop`` a second IPv6 address on the network's creating host.

    Each connection from or to such an address must now work with the container's address in tulle's prefix.
    """
    binding, target = (
        _CHOSEN_BY_DOCKER.sub(r"\1 IPv6 tulle", role) for role in (connection.binding, connection.target)
    )
    return connection._replace(binding=binding, target=target)


def _release() -> str:
    if (commit := os.environ.get("RELEASE", "previous")) != "previous":
        return commit
    return re.findall(r"^commit (\w+)", (ROOT / "tests/data/previous_release.txt").read_text(), re.MULTILINE)[
        0
    ]


def test_each_listed_fix_is_in_the_changelog() -> None:
    changelog = " ".join((ROOT / "CHANGELOG.md").read_text().split())
    assert [words for words in (*SECURITY_FIXES, NEW_ADDRESSES) if words not in changelog] == []


def test_each_connection_of_the_previous_release_works() -> None:
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("PYTHONPATH", str(released_source(_release())))
        with whole_site() as stages:
            before = {stage.name: stage.matrix.connections(stage.working, stage.clients) for stage in stages}
    lost, closed = defaultdict(list), {words: set[str]() for words in SECURITY_FIXES}
    with whole_site() as stages:
        for stage in stages:
            expected = set(map(_with_new_addresses, before[stage.name]))
            missing = stage.matrix.missing(expected, stage.working, stage.clients)
            print(f"{stage.name}: {len(missing)} of {len(expected)} connections have ended")
            for one in sorted(missing):
                path = f"{one.client} no longer reaches {one.server}:{one.port}"
                if fixes := [words for words, is_meant in SECURITY_FIXES.items() if is_meant(stage, one)]:
                    closed[fixes[0]].add(path)
                else:
                    lost[f"{stage.name}: {path}"].append(one)
    for words, paths in closed.items():
        print(f"{words}:", *sorted(paths), sep="\n    ")
    assert not lost, "\n".join(f"{path} with {len(all_)} probes: {all_[0]}" for path, all_ in lost.items())
    assert all(closed.values()), "a listed fix has closed nothing"
