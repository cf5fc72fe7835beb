"""The advertisements by which hosts with tulle 0.16 learn the DNS names of a Compose project or Nomad job.

Later releases read the container records instead.

A container advertises these *entries*: its service name, its aliases, and ``@`` followed by a name by which
its DNS records are recognized. For example, the container ``shop-web-1`` gives ``web`` and ``@shop-web``. For
a container with a custom name, ``@`` is followed by the first 12 characters of its ID, which are one of its
DNS names.
"""

from collections.abc import Sequence

from tulle.core.containers.inventory import ContainerInfo
from tulle.names.hostname import is_label, is_truncated_id
from tulle.names.projects import without_replica_number
from tulle.names.short_names import truncated_id

_MEMBER = "@"


def entries_for(container: ContainerInfo) -> frozenset[str]:
    project, service = container.labels.project, container.labels.service
    stem = without_replica_number(container.name)
    is_replica = stem in (f"{project}-{service}", f"{project}_{service}")
    # A name above 63 characters has no DNS record.
    member = stem if is_replica and is_label(container.name) else truncated_id(container.id)
    return frozenset(entry.lower() for entry in (service, *container.aliases, _MEMBER + member))


def entries_for_allocation(names: Sequence[str]) -> frozenset[str]:
    """The entries for an allocation of Nomad with these DNS names, of which the first is its group."""
    return frozenset(
        [names[0].lower(), *(_MEMBER + name for name in names[1:] if is_truncated_id(f"{name}."))]
    )
