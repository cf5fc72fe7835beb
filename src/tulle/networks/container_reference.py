"""Parses references to containers: Docker name or id, ``netns:NAME``, path or ``pid:N``."""

import posixpath
import re
from dataclasses import dataclass
from typing import NewType

from tulle.errors import UserError

RuntimeId = NewType("RuntimeId", str)
"""The id that a container has in its engine, and keeps across restarts."""
AttachmentId = NewType("AttachmentId", str)
"""The id under which tulle has connected a container. For Podman and CNI, it follows from the network
namespace, so it changes with each start."""

_NAMED = re.compile(r"(?:/var)?/run/netns/([^/]+)\Z")
_NAME = re.compile(r"[^/\s]{1,255}\Z")
_POD = re.compile(r"[a-z][a-z0-9-]*/[a-z0-9][a-z0-9.-]*\Z")
_DOCKER = re.compile(r"[a-zA-Z0-9][a-zA-Z0-9_.-]{0,254}\Z")
_DOCKER_ID = re.compile(r"[0-9a-f]{64}\Z")
_FORMS = (
    "write the name or id of a Docker container, netns:NAME (a name in /run/netns), the path of a network"
    " namespace, or pid:N"
)
EXPOSED_HOST = "weave:expose"
"""The container id that stands for the host itself, when it has an address on the container network."""
EXTERNAL = "weave:extern"
"""The container id in DNS records for addresses that belong to no container."""
CLIENT = "tulle:client:"
"""The id prefix of VPN clients."""
DOCKER_HOLDER = "docker:"
"""The prefix of the ids that hold addresses of Docker's IPAM driver, whose calls name no container."""
MIN_ID_PREFIX = 4
"""The shortest prefix of a container id that selects the container. With a lower limit, names would be
mistaken for ids: one id in 256 begins with "db", and a service "db" has no DNS record while it is stopped.
"""


@dataclass(frozen=True, slots=True)
class ContainerRef:
    """A container as the user specified it.

    ``id``: the key for its addresses and DNS names. ``netns:NAME`` and ``/run/netns/NAME`` give the same id,
    but any other two forms give different ids, even for the same container. ``netns_path``: the path of its
    network namespace. ``hostname``: its default DNS name; None: it has none.

    A container of an engine such as Docker has two stages. At first, ``netns_path`` is empty, and ``id`` is
    what the user typed: a name, an id or a prefix of an id. Once the engine has resolved that, ``id`` is the
    full id, and ``netns_path`` is ``/proc/PID/ns/net``.
    """

    id: str
    netns_path: str
    hostname: str | None

    @property
    def of_engine(self) -> bool:
        """Whether an engine must still be asked for the container's network namespace."""
        return not self.netns_path

    @property
    def reference(self) -> str:
        """The text that identifies its network namespace: ``id``, or the path if ``id`` is an engine's."""
        return self.netns_path if is_engine_id(self.id) else self.id


def abbreviates(text: str, container_id: str) -> bool:
    """Whether this is a prefix of an engine's id that is long enough to select the container."""
    return is_engine_id(container_id) and len(text) >= MIN_ID_PREFIX and container_id.startswith(text)


def is_engine_id(container_id: str) -> bool:
    """Whether this is a full container id, as Docker assigns them: 64 hexadecimal digits."""
    return _DOCKER_ID.match(container_id) is not None


def namespace_name(container_id: str) -> str | None:
    """The name in /run/netns of the container with this id; None if it has none."""
    kind, _, name = container_id.partition(":")
    return name if kind == "netns" and name and "/" not in name else None


_MAX_PATH = 1000
"""The path becomes a part of the container's id, and other hosts reject DNS records with longer ids."""


def parse_container(text: str) -> ContainerRef:
    """Parse ``pid:N``, ``/PATH``, ``netns:/PATH``, ``netns:NAME``, or a Docker name or id. Raises UserError.

    This does not check that the container exists.
    """
    if "\0" in text or any(ord(char) < 32 for char in text):
        raise UserError(f"{text!r} holds control characters; {_FORMS}")
    kind, separator, rest = text.partition(":")
    if kind == "pid" and separator:
        return _by_pid(text, rest)
    path = rest if kind == "netns" and separator else text
    if path.startswith("/"):
        return _by_path(path)
    if kind == "netns" and separator:
        return _by_name(text, rest)
    if _DOCKER.match(text):
        return ContainerRef(id=text, netns_path="", hostname=None)
    pod = "if it is a Kubernetes pod, this command does not apply. Otherwise " if _POD.match(text) else ""
    raise UserError(f"{text!r} is not a container; {pod}{_FORMS}")


def _by_name(text: str, name: str) -> ContainerRef:
    if not _NAME.match(name) or name in (".", ".."):
        raise UserError(f"{text!r} does not name a network namespace; {_FORMS}")
    return ContainerRef(f"netns:{name}", netns_path=f"/run/netns/{name}", hostname=name)


def _by_path(path: str) -> ContainerRef:
    clean = posixpath.normpath(path)
    named = _NAMED.match(clean)
    if named:
        return _by_name(path, named[1])
    if clean in ("/", "//") or len(clean) > _MAX_PATH:
        raise UserError(f"{path!r} is not the path of a network namespace; {_FORMS}")
    return ContainerRef(f"netns:{clean}", netns_path=clean, hostname=None)


def _by_pid(text: str, digits: str) -> ContainerRef:
    if not (digits.isascii() and digits.isdigit() and len(digits) <= 12 and 0 < int(digits) <= 2**22):
        raise UserError(f"{text!r} does not name a process; write pid:1234")
    return ContainerRef(f"pid:{int(digits)}", netns_path=f"/proc/{int(digits)}/ns/net", hostname=None)
