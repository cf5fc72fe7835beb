"""The running kernel's version, for behaviour that no cheap probe reveals."""

import os
import re


def kernel_version() -> tuple[int, ...]:
    """For example (6, 12)."""
    return tuple(map(int, re.findall(r"\d+", os.uname().release)[:2]))
