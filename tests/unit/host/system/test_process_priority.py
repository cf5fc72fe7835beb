"""The daemon never weakens a priority that kubelet or systemd has given it.

Lowering ``oom_score_adj`` needs CAP_SYS_RESOURCE, so the real kernel is in systems/kubernetes/cgroup_v2.py.
"""

import os
from pathlib import Path

import pytest

from tulle.host.system import process_priority


@pytest.mark.parametrize(
    ("given", "expected"),
    [((0, 0), (-5, -500)), ((10, 1000), (-5, -500)), ((-10, -997), (-10, -997))],
    ids=["default", "weaker", "stronger"],
)
def test_priorities_only_rise(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, given: tuple[int, int], expected: tuple[int, int]
) -> None:
    autogroup, oom_score, nice = tmp_path / "autogroup", tmp_path / "oom_score_adj", [given[0]]
    autogroup.write_text(f"/autogroup-7 nice {given[0]}\n")
    oom_score.write_text(f"{given[1]}\n")
    monkeypatch.setattr(process_priority, "Path", lambda _, name: tmp_path / name)
    monkeypatch.setattr(os, "getpriority", lambda *_: nice[-1])
    monkeypatch.setattr(os, "setpriority", lambda *arguments: nice.append(arguments[-1]))
    process_priority.raise_priority()
    assert (nice[-1], int(oom_score.read_text())) == expected
    assert int(autogroup.read_text().split()[-1]) == expected[0]
