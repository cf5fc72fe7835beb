"""The problem of a daemon with few free file descriptors."""

import os
import resource

import pytest

from testlib.problem_codes import provoked
from tulle.daemon.status.descriptors import RESERVE, few_descriptors
from tulle.problems import Code


def test_it_is_reported_only_near_the_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    limit = len(os.listdir("/proc/self/fd")) + 2 * RESERVE
    monkeypatch.setattr(resource, "getrlimit", lambda _: (limit, limit))
    assert few_descriptors() == []
    limit -= 2 * RESERVE - 5
    assert f"of its {limit} file descriptors" in provoked(Code.LIMIT_REACHED, few_descriptors())
