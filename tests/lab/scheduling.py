"""Distributes tests among processes by file, so that a file's fixtures are made once."""

from typing import Any

import pytest
from xdist.scheduler import LoadScopeScheduling

_ONE_AT_A_TIME = "tests/netns/"
"""These tests count packets within short times, and so must not compete with each other for the CPUs."""


class KernelTestsApart(LoadScopeScheduling):
    """The directories start in alphabetical order: first those that mostly wait, then those that compute."""

    def __init__(self, config: pytest.Config, log: Any = None) -> None:
        config.option.loadscopereorder = False
        super().__init__(config, log)

    def _split_scope(self, nodeid: str) -> str:
        return nodeid.partition("::")[0]
