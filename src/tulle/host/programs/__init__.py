"""Provides the small static executables that container runtimes start. They are written in C, because Python
would start too slowly there, or is not installed.

``wait.c`` is the first process of containers that are created through the Docker API proxy. ``plugin.c`` is
the network plugin for Podman and CNI runtimes. ``scripts/build-programs`` compiles them.
"""

import platform
from importlib import resources


def compiled(name: str) -> bytes | None:
    """The content of the executable "wait" or "plugin"; None if there is none for this architecture."""
    try:
        return resources.files(__name__).joinpath(f"{name}-{platform.machine()}").read_bytes()
    except FileNotFoundError:
        return None
