"""Which version each peer runs."""

import re
import tomllib
from pathlib import Path

import pytest

from tulle import __version__
from tulle.instant import Instant
from tulle.mesh.peer_summary import PeerSummary
from tulle.mesh.peername import PeerName
from tulle.node.versions import RELEASES, Capability, PeerVersions, capabilities_of

NOW = Instant(0.0, 0.0)
ONE, TWO = PeerName(1), PeerName(2)


def test_the_package_and_the_cli_have_one_version() -> None:
    project = tomllib.loads((Path(__file__).parents[3] / "pyproject.toml").read_text())["project"]
    assert project["version"] == __version__


def test_a_version_is_valid_until_the_peer_restarts() -> None:
    one, two = PeerVersions(ONE, 11, "0.2.0"), PeerVersions(TWO, 22, "0.3.0")
    lives = {name: PeerSummary(name, "", uid, 1, None, ()) for name, uid in ((ONE, 11), (TWO, 22))}
    one.known_peers(lives)
    for payload in two.encode_all("weave", NOW):
        one.merge("weave", payload, TWO, False, NOW)
    assert (one.version_of(ONE), one.version_of(TWO), one.version_of(PeerName(3))) == ("0.2.0", "0.3.0", "")
    lives[TWO] = PeerSummary(TWO, "", 23, 1, None, ())
    assert one.version_of(TWO) == "", "it was started again, perhaps as an older version"


@pytest.mark.parametrize(
    ("version", "able"),
    [
        ("0.6.0", True),
        ("1.0", True),
        ("0.5.9", False),
        ("0.6.0+user-space", False),
        ("dev", False),
        ("", False),
    ],
)
def test_only_hosts_with_ebpf_share_gateways(version: str, able: bool) -> None:
    assert (Capability.EGRESS_GATEWAYS in capabilities_of(version)) is able


@pytest.mark.parametrize(
    ("version", "expected"),
    [
        ("0.4.0", set()),
        ("0.5.0", {Capability.RPC}),
        ("0.10.0+user-space", {Capability.RPC, Capability.CONFIRMS_NAMES, *RELEASES[0, 7]}),
        ("99.0.0", set(Capability) - {Capability.LEASES}),
    ],
)
def test_the_capabilities_of_a_version(version: str, expected: set[Capability]) -> None:
    assert capabilities_of(version) == expected


def test_the_ledger_has_each_release() -> None:
    changelog = (Path(__file__).parents[3] / "CHANGELOG.md").read_text()
    released = {(int(major), int(minor)) for major, minor in re.findall(r"\n## \[(\d+)\.(\d+)", changelog)}
    assert {(0, 1)} < released <= RELEASES.keys()
