"""How much a run measures. A smoke run (SMOKE=1) only shows that the parts work."""

import os

SMOKE = os.environ.get("SMOKE") == "1"


def effort[T](full: T, smoke: T) -> T:
    return smoke if SMOKE else full
