"""A Compose project or Nomad job, as DNS and allow rules see it. For the project's own containers, its
service names never resolve to another project's containers.
"""

import re

import msgspec

from tulle.names.catalog import when_ready
from tulle.names.directory import Directory
from tulle.names.hostname import is_truncated_id

_REPLICA = re.compile(r"[-_](run[-_][0-9a-f]+|\d+)\Z")


class Project(msgspec.Struct, frozen=True):
    """The names that a project has on all hosts, in lower case and without a domain."""

    name: str = ""
    names: frozenset[str] = frozenset()
    """Its services and their aliases."""
    containers: frozenset[str] = frozenset()
    """The names of its containers, without replica numbers. So a new replica changes nothing here."""

    def includes(self, directory: Directory, address: int) -> bool:
        """Whether a container of this project has the address."""
        return bool(self.name) and self.name in map(directory.project_of, directory.at(address))

    def excludes(self, directory: Directory, address: int) -> bool:
        """Whether an engine has started the container at this address, and it is not in this project.

        Engines' containers are recognized by the truncated ID among their names. Names that a user has chosen
        with ``attach`` or ``dns add`` come without one, and stay visible to all projects. A container is also
        excluded while its container record, which tells its project, has not arrived yet.
        """
        hostnames = (when_ready(key.hostname.lower()) for key in directory.at(address))
        return not self.includes(directory, address) and any(map(is_truncated_id, hostnames))


def without_replica_number(name: str) -> str:
    """``shop-web`` for ``shop-web-1``, and for a one-off container of that service."""
    return _REPLICA.sub("", name)
