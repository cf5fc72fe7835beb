"""Finds the files that a container has written outside its mounts, which Docker deletes with the container.

Only a user knows whether they are data. So ``project move`` asks before it leaves them behind, and
``project up`` does not remove their container.
"""

import os
import re
import subprocess
import tarfile
from collections import defaultdict
from collections.abc import Iterator, Sequence
from pathlib import PurePath

from tulle.cli.project import docker
from tulle.cli.project.docker import Container
from tulle.resources.containers.data_stores import is_scratch

GROUP_DEPTH = 3
"""Files below a directory of this depth, such as /var/lib/store, are reported as one path."""
_RUNTIME_DIRECTORY = re.compile(r"__pycache__|hsperfdata_.*")
"""Python and Java write these in any container."""


def possible_data(container: Container, accepted: Sequence[str] = ()) -> list[str]:
    """The paths with files that may be data: not logs, caches or sockets.

    ``accepted``: the paths that the user has agreed to leave behind. Files below them are ignored.
    """
    groups = defaultdict[tuple[str, ...], list[PurePath]](list)
    for path in _changed(container):
        is_disposable = is_scratch(str(path.parent)) or _RUNTIME_DIRECTORY.fullmatch(path.parent.name)
        if not is_disposable and not any(map(path.is_relative_to, accepted)):
            groups[path.parts[: GROUP_DEPTH + 1]].append(path)  # the first part is "/"
    return [
        os.path.commonpath(paths)
        for paths in groups.values()
        if any(_has_content(container, path) for path in paths)
    ]


def preserve(container: Container) -> str:
    """Save a stopped container as an image if it has written any file, even a log. Returns the image's name,
    or else ""."""
    if not any(_has_content(container, path) for path in _changed(container)):
        return ""
    image = f"tulle-moved:{container.shown[:100]}-{container.id[:12]}"
    docker.run("docker", "commit", container.id, image)
    return image


def _changed(container: Container) -> Iterator[PurePath]:
    """What differs from the image, without deleted files, mount points, and the directories above."""
    lines = docker.run("docker", "diff", container.id).stdout.split("\n")
    # A line is a letter (Added, Changed or Deleted), a space and a path: "A /var/lib/store/db".
    kinds = {PurePath(line[2:]): line[0] for line in lines if line[1:3] == " /"}
    parents = {path.parent for path in kinds}
    mounts = [mount.destination for mount in container.mounts]
    for path, kind in sorted(kinds.items()):
        if kind != "D" and path not in parents and not any(map(path.is_relative_to, mounts)):
            yield path


def _has_content(container: Container, path: PurePath) -> bool:
    """Whether a path is a file that is not empty. ``docker diff`` does not tell files from directories."""
    words = "docker", "cp", f"{container.id}:{path}", "-"
    with subprocess.Popen(words, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL) as process:
        try:
            with tarfile.open(fileobj=process.stdout, mode="r|") as archive:
                entry = archive.next()
        except tarfile.ReadError:  # what Docker cannot show may be data
            return True
        finally:
            process.kill()  # the first header is enough
    return entry is not None and entry.size > 0  # a socket has no entry
