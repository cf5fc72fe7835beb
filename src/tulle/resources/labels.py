"""The container labels that tulle acts on, in any runtime.

Runtimes merge the labels of the image into the container's labels. Inherited labels are ignored: pulling an
image must not publish a port or open a container. A label with the image's value is treated as inherited.
The one exception is an inherited ``tulle.allow``. It applies on networks without default deny, where it can
only restrict access (``features/policy/effective_rules.py``).
"""

import re
from collections.abc import Iterable, Mapping
from difflib import SequenceMatcher
from functools import lru_cache

import msgspec

from tulle.resources.policy import LABEL as ALLOW
from tulle.resources.port_forms import LABEL as PUBLISH
from tulle.resources.traefik import PREFIX as TRAEFIK
from tulle.resources.traefik_constraints import LABEL as CONSTRAINTS

REPLICATED = "tulle.replicated"
"""Says that a service with ``container_name`` or a writable volume is meant to run on several hosts."""
SINGLE_ADDRESS = "tulle.single-address"
"""Asks for one random address per DNS answer, for a client that sorts addresses and so defeats balancing."""
HOSTS = "tulle.hosts"
"""Lists the hosts on which a Compose service runs (``containers/host_label.py``)."""
KNOWN = (ALLOW, HOSTS, PUBLISH, REPLICATED, SINGLE_ADDRESS, CONSTRAINTS)

_COMPOSE, _SWARM = "com.docker.compose.", "com.docker.swarm."
PROJECT, SERVICE = f"{_COMPOSE}project", f"{_COMPOSE}service"
_HOOK = f"{_COMPOSE}hook"
"""Since 5.3, Compose runs a ``pre_start`` hook in a container with its service's labels and aliases."""
_KAMAL = "service"
_PREFIX = "tulle"
_YES, _NO = ("true", "yes", "on", "1", ""), ("false", "no", "off", "0")
_SWITCH = dict.fromkeys(_YES, True) | dict.fromkeys(_NO, False)
_TYPO = 0.88
"""A key is taken for a typo of a known label if their similarity (0 to 1) is at least this."""
_RESEMBLES = 0.6
"""The same threshold for the last part of a key and the word "allow"."""


class Labels(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The labels of one container for tulle and Traefik, by origin.

    ``own`` were set by the user and apply. ``inherited`` come from the image. ``undecided`` may have either
    origin: the image has not been read yet (``pending``), or it cannot be read (``error`` says why). An error
    without any undecided label means that the container's labels could not be read at all.

    ``service`` is the name that all replicas share, ``project`` its Compose project; "" without one.
    ``one_off``: the container was made by ``compose run``, or for a hook such as ``pre_start``.
    ``directory``, ``files`` and ``env_files``: where its Compose project is. ``kamal_service``: the label
    ``service``, which the deployment tool Kamal sets.

    The methods take ``merged``: all labels that the runtime shows for the container, including the image's.
    """

    own: Mapping[str, str] = {}
    inherited: Mapping[str, str] = {}
    undecided: Mapping[str, str] = {}
    pending: bool = False
    error: str = ""
    service: str = ""
    project: str = ""
    one_off: bool = False
    directory: str = ""
    files: str = ""
    kamal_service: str = ""
    env_files: str = ""

    @classmethod
    def unread(cls, merged: Mapping[str, str]) -> Labels:
        """The labels before the image is read.

        If no label could matter to tulle, the result is already ``decided``, and the image need not be read.
        """
        declared = _declarations(merged)
        if not declared and not any(key.startswith((_COMPOSE, _SWARM)) for key in merged):
            return cls(kamal_service=merged.get(_KAMAL, ""))
        return cls(undecided=declared, pending=True)

    @classmethod
    def without_image(cls, merged: Mapping[str, str], error: str) -> Labels:
        """The labels of a container whose image cannot be read: none of them applies.

        The ``error`` is kept only if the container has a label for tulle or Traefik.
        """
        declared = _declarations(merged)
        return cls(undecided=declared, error=error if declared else "")

    @classmethod
    def of(cls, merged: Mapping[str, str], of_image: Iterable[tuple[str, str]]) -> Labels:
        """Separate the labels that a runtime shows from the image's labels.

        Compose also writes the service label into the images that it builds, so that label can look
        inherited. It therefore applies if any Compose label is the container's own.
        """
        image = set(map(_comparable, of_image))
        own = {key: value for key, value in merged.items() if _comparable((key, value)) not in image}
        inherited = {key: value for key, value in merged.items() if key not in own}
        labels = cls(
            own=_declarations(own), inherited=_declarations(inherited), kamal_service=merged.get(_KAMAL, "")
        )
        if SERVICE in merged and any(key.startswith(_COMPOSE) for key in own):
            return msgspec.structs.replace(
                labels.with_directory(merged),
                service=merged[SERVICE],
                project=merged.get(PROJECT, ""),
                one_off=merged.get(f"{_COMPOSE}oneoff", "").lower() == "true" or _HOOK in own,
            )
        if any(key.startswith(_SWARM) for key in own):
            return msgspec.structs.replace(labels, service=merged.get(f"{_SWARM}service.name", ""))
        return labels

    def with_directory(self, merged: Mapping[str, str]) -> Labels:
        """Add the Compose project's directory and files. Also completes the labels that tulle 0.15 stored."""
        directory, files = (merged.get(f"{PROJECT}.{key}", "") for key in ("working_dir", "config_files"))
        env_files = merged.get(f"{PROJECT}.environment_file", "")
        return msgspec.structs.replace(self, directory=directory, files=files, env_files=env_files)

    def is_on(self, key: str) -> bool | None:
        """The value of a boolean label in ``own``: False if it is missing, None if it is invalid."""
        return _SWITCH.get(self.own.get(key, "false").strip().lower())

    @property
    def decided(self) -> bool:
        """Whether the origin of all labels is known. From then on, the labels never change."""
        return not self.pending and not self.error

    @property
    def unreadable(self) -> bool:
        """Whether it is not even known which labels the container has."""
        return bool(self.error) and not self.undecided


@lru_cache(maxsize=1024)
def is_for_tulle(key: str) -> bool:
    """Whether a label is addressed to tulle: it begins with "tulle" in any case, or is a typo of ours."""
    word = _first_word(key)
    if any(word.endswith(f".{known}") for known in KNOWN):  # Docker's reverse DNS style: com.tulle.allow
        return True
    return word.startswith(_PREFIX) or any(_similarity(word, known) >= _TYPO for known in KNOWN)


def is_declaration(key: str) -> bool:
    """Whether tulle applies or reports this label."""
    return is_for_tulle(key) or key.startswith(TRAEFIK)


def nearest(key: str) -> str:
    """The known label that is most like this key."""
    return max(KNOWN, key=lambda known: _similarity(_last_part(key), _last_part(known)))


def resembles_allow(key: str) -> bool:
    """Whether a label is ``tulle.allow``, or was probably meant to be."""
    if not is_for_tulle(key):
        return False
    part = _last_part(key)
    return "allow" in part or (nearest(key) == ALLOW and _similarity(part, "allow") >= _RESEMBLES)


def _declarations(labels: Mapping[str, str]) -> dict[str, str]:
    return {key: value for key, value in labels.items() if is_declaration(key)}


def _first_word(key: str) -> str:
    """A key in lower case, without the extra text that a mistake in a Compose file leaves in it.

    For example, the list items ``- "tulle.allow: web"`` and ``- tulle.allow = web`` both give "tulle.allow".
    """
    return re.split(r"[:=]", key[:80].lower(), maxsplit=1)[0].strip(" \t\"'-")


def _last_part(key: str) -> str:
    """The text after "tulle", or else after the last dot: "alow" for ``tulle_alow`` and ``tule.alow``."""
    word = _first_word(key)
    if word.startswith(_PREFIX):
        return word.removeprefix(_PREFIX).lstrip("._-/ ")
    return word.rpartition(".")[2]


def _similarity(first: str, second: str) -> float:
    return SequenceMatcher(None, first, second).ratio()


def _comparable(label: tuple[str, str]) -> tuple[bytes, ...]:
    """The label without non-ASCII characters, because each runtime replaces invalid ones differently."""
    return tuple(text.encode("ascii", "ignore") for text in label)
