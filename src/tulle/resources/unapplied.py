"""What a user has declared, and tulle could not put into effect.

A function that computes a desired state also returns an ``Unapplied`` for each label or setting that it had
to leave out. Features pass these values to ``status``, the map and the metrics through ``Feature.unapplied``.
"""

from collections.abc import Sequence

import msgspec

from tulle.problems import Code, Problem, limited

MAX_LINES = 20
RECREATE = "create the container again"
"""Most remedies end with this text, because the labels of an existing container cannot be changed."""


class Unapplied(msgspec.Struct, frozen=True, order=True):
    """One label or setting without effect.

    ``subject`` and ``reason`` form a sentence, such as "the label tulle.alow of db" and "is unknown".
    """

    subject: str
    reason: str
    remedy: str
    topic: str = ""
    """See ``Problem``."""

    def __str__(self) -> str:
        return f"{self.subject} {self.reason}; {self.remedy}"


def as_problems(unapplied: Sequence[Unapplied]) -> list[Problem]:
    """The problems for ``status`` and the map: the first ``MAX_LINES``, and one that counts the rest."""
    problems = (
        Problem(Code.SETTING_UNAPPLIED, f"{item.subject} {item.reason}", item.remedy, topic=item.topic)
        for item in unapplied
    )
    return limited(problems, MAX_LINES, "labels and settings are not in effect", "`tulle report` lists all")


def label_of(key: str, container: str) -> str:
    """The subject for a container label. Keys are user text, so unusual keys are quoted and cut."""
    is_plain = key.isascii() and key.isprintable() and " " not in key and len(key) <= 80
    return f"the label {key if is_plain else repr(key[:80])} of {container}"
