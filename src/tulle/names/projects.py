"""Tells which DNS names and containers belong to a Compose project or Nomad job. For the project's own
containers, its service names never resolve to another project's containers.

DNS records do not have the project of a container. So hosts gossip *entries* for each project: its service
names and aliases, and after ``@`` a name by which the records of its containers are recognized. The container
``shop-web-1`` gives ``web`` and ``@shop-web``. A container with a custom name gives the first 12 characters
of its ID instead, which are one of its DNS names.
"""

import re
from collections.abc import Collection, Iterable, Sequence

import msgspec

from tulle.names.hostname import UNHEALTHY, is_label, is_truncated_id
from tulle.names.short_names import truncated_id

_MEMBER = "@"
_REPLICA = re.compile(r"[-_](run[-_][0-9a-f]+|\d+)\Z")


class Project(msgspec.Struct, frozen=True):
    """The service names and aliases of one project, and what identifies its containers.

    ``names`` are without a domain. ``members``: truncated IDs, and container names without replica number.
    """

    names: frozenset[str] = frozenset()
    members: frozenset[str] = frozenset()

    @classmethod
    def of(cls, entries: Collection[str]) -> Project:
        members = {entry for entry in entries if entry.startswith(_MEMBER)}
        return cls(frozenset(entries) - members, frozenset(entry.removeprefix(_MEMBER) for entry in members))

    def excludes(self, hostnames: Iterable[str]) -> bool:
        """Whether these are the records of a container outside the project.

        Attached containers and manual records have no truncated ID, and their project is unknown.
        """
        names = list(map(_plain, hostnames))
        return any(map(is_truncated_id, names)) and not self.includes(names)

    def includes(self, hostnames: Iterable[str]) -> bool:
        """Whether these are the records of a container of the project."""
        return any(
            without_replica_number(_plain(name).partition(".")[0]) in self.members for name in hostnames
        )


def without_replica_number(name: str) -> str:
    """``shop-web`` for ``shop-web-1``, and for a one-off container of that service."""
    return _REPLICA.sub("", name)


def _plain(hostname: str) -> str:
    return hostname.lower().removeprefix(f"{UNHEALTHY}.")


def entries_for(
    project: str, service: str, aliases: Iterable[str], name: str, container_id: str
) -> frozenset[str]:
    """The entries for one container. Replicas share them, unless their names are custom or no DNS labels."""
    stem = without_replica_number(name)
    is_replica = stem in (f"{project}-{service}", f"{project}_{service}")
    # ``includes`` reads the first label of each record, and a name above 63 characters has no record.
    member = stem if is_replica and is_label(name) else truncated_id(container_id)
    return frozenset(entry.lower() for entry in (service, *aliases, _MEMBER + member))


def entries_for_allocation(names: Sequence[str]) -> frozenset[str]:
    """The entries for an allocation of Nomad with these DNS names, of which the first is its group."""
    return frozenset(
        [names[0].lower(), *(_MEMBER + name for name in names[1:] if is_truncated_id(f"{name}."))]
    )
