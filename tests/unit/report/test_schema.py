"""The report keeps Weave Net's schema, so that tools written for Weave Net keep working."""

import json
from typing import Any

import msgspec
import pytest

from report.reports import DATA, recorded, troubled
from tulle.report.schema import established_info, to_json

NOT_OURS = {
    ".Router.CaptureStats",
    ".VersionCheck.Success",
    ".VersionCheck.NewVersion",
    ".VersionCheck.NextCheckAt",
}
"""Keys that only Weave Net has: those of its packet capture and its version check."""


def missing(theirs: Any, ours: Any, path: str = "") -> list[str]:
    """Keys and values of Weave Net's report that ours lacks. Its null is our empty list or no part."""
    if path in NOT_OURS:
        return []
    if isinstance(theirs, dict) and isinstance(ours, dict):
        return [
            text
            for key, value in theirs.items()
            for text in (missing(value, ours.get(key, f"no {key}"), f"{path}.{key}"))
        ]
    if isinstance(theirs, list) and isinstance(ours, list) and len(theirs) == len(ours):
        return [
            text
            for number, (one, other) in enumerate(zip(theirs, ours, strict=True))
            for text in missing(one, other, f"{path}[{number}]")
        ]
    if theirs == ours or (theirs is None and ours in ([], None, "no sleeve")):
        return []
    return [f"{path}: {theirs!r} became {ours!r}"]


@pytest.mark.parametrize("name", ["three-peers", "peer-dead", "encrypted"])
def test_every_key_of_weave_net_is_kept(name: str) -> None:
    theirs = json.loads((DATA / f"report-{name}.json").read_text())
    assert missing(theirs, json.loads(to_json(recorded(name)))) == []


def test_json_round_trip() -> None:
    report = troubled()
    assert msgspec.json.decode(to_json(report), type=type(report)) == report


@pytest.mark.parametrize(
    ("transport", "encrypted", "text"),
    [
        ("fastdp", None, "fastdp 02:00:00:00:00:02(h2)"),
        ("sleeve", True, "encrypted   sleeve 02:00:00:00:00:02(h2)"),
        ("fastdp", False, "unencrypted fastdp 02:00:00:00:00:02(h2)"),
        ("", None, "02:00:00:00:00:02(h2)"),
    ],
)
def test_a_connection_is_described_as_by_weave_net(transport: str, encrypted: bool | None, text: str) -> None:
    assert established_info(transport, "02:00:00:00:00:02", "h2", encrypted) == text
