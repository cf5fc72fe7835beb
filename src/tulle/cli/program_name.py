"""The defaults that depend on the executable's name: ``tulle``, or ``weave`` for Weave Net's scripts."""

import os
from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class Personality:
    """What depends on the executable's name: its variables, and its defaults for the daemon's options."""

    command: str
    """The executable's name."""
    environment: str
    """Prefix of the environment variables."""
    bridge: str
    interface: str
    """The name of the interface in containers."""
    domain: str
    """The DNS domain."""
    network: str
    """The name of the shared network, and of the network driver in Docker."""


TULLE = Personality("tulle", "TULLE", "tulle", "tulle0", "tulle.internal", "tulle")
WEAVE = Personality("weave", "WEAVE", "weave", "ethwe", "weave.local", "weave")


def personality_of(program: str) -> Personality:
    """The defaults for an executable's path. All names except ``weave`` get tulle's defaults."""
    return WEAVE if os.path.basename(program) == "weave" else TULLE
