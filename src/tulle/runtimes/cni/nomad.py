"""Derives the DNS names of a Nomad allocation from its CNI arguments. A job is like a Compose project, and
its groups are the services.
"""

import re
from collections.abc import Mapping
from hashlib import sha256
from typing import NamedTuple

_DEFAULT_NAMESPACE = "default"
_PLAIN = re.compile(r"[a-z0-9-]{1,30}\Z")
_MAX_LABEL_LENGTH = 63


class Allocation(NamedTuple):
    """The DNS identity of a Nomad allocation (one running instance of a group).

    ``names``: for the group ``web`` of the job ``shop``, these are ``web``, ``shop-web``, and a hash that
    looks like a truncated container ID. That ID marks the allocation as a container that other jobs must not
    resolve.

    ``project``: a DNS label that no other job has.
    """

    names: tuple[str, ...]
    project: str


def allocation_of(arguments: Mapping[str, str], container_id: str) -> Allocation | None:
    """The allocation that these ``CNI_ARGS`` describe; None for other runtimes."""
    group, job = arguments.get("NOMAD_GROUP_NAME"), arguments.get("NOMAD_JOB_ID")
    if not group or not job:
        return None
    namespace = arguments.get("NOMAD_NAMESPACE", _DEFAULT_NAMESPACE)
    owner = [job] if namespace == _DEFAULT_NAMESPACE else [namespace, job]
    project = "_".join(owner)
    if not all(map(_PLAIN.match, owner)):  # ``_label`` could make two jobs equal, so add a hash
        project = f"{_label(project)[:48]}_{_digest(f'{namespace}/{job}')}"
    return Allocation((group, _label("-".join([*owner, group])), _digest(container_id)), project)


def _label(text: str) -> str:
    return re.sub(r"[^a-z0-9_]+", "-", text.lower())[:_MAX_LABEL_LENGTH].strip("-")


def _digest(text: str) -> str:
    """A hash that is as long as the truncated ID of a container."""
    return sha256(text.encode()).hexdigest()[:12]
