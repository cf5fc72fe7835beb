"""The defaults that depend on the executable's name: ``tulle``, or ``weave`` for Weave Net's scripts."""

import os
from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class Personality:
    command: str
    environment: str
    """Prefix of the environment variables."""
    bridge: str
    interface: str
    domain: str
    network: str
    """The name of the network driver in Docker, and of its first network."""


TULLE = Personality("tulle", "TULLE", "tulle", "tulle0", "tulle.internal", "tulle")
WEAVE = Personality("weave", "WEAVE", "weave", "ethwe", "weave.local", "weave")


def personality_of(program: str) -> Personality:
    """The defaults for an executable's path. All names except ``weave`` get tulle's defaults."""
    return WEAVE if os.path.basename(program) == "weave" else TULLE
