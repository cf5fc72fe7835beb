"""Histories as text, their findings, and shrinking."""

from collections.abc import Callable, Iterator
from dataclasses import dataclass, replace
from pathlib import Path

KEPT_HISTORIES = Path(__file__).with_name("histories")
VARIANTS = ("kernel-path", "live-restore", "few-subnets", "always-ipv6", "wan", "podman")
INSTALLED, FROM_RELEASE, ONLY_RELEASE = "installed", "from-release", "only-release"
FURNISHED, HURRIED = "furnished", "hurried"
WITH_OWN_COMMANDS = INSTALLED, FURNISHED, HURRIED
ALL_VARIANTS = (*VARIANTS, INSTALLED, FROM_RELEASE, ONLY_RELEASE, FURNISHED, HURRIED)
CONCURRENTLY, THEN = " & ", " ; "


class Finding(AssertionError):
    """``kind`` is the check that has failed. Shrinking keeps it."""

    def __init__(self, kind: str, details: str) -> None:
        super().__init__(f"{kind}: {details}")
        self.kind = kind


@dataclass(frozen=True)
class History:
    variants: tuple[str, ...]
    steps: tuple[str, ...]

    @classmethod
    def parse(cls, text: str) -> History:
        lines = [line.strip() for line in text.splitlines() if line.strip() and not line.startswith("#")]
        header = lines[0].split() if lines else []
        if header[:1] != ["cluster"] or not set(header[1:]) <= set(ALL_VARIANTS):
            raise ValueError(f"a history begins with `cluster`, followed by any of {', '.join(ALL_VARIANTS)}")
        return cls(tuple(header[1:]), tuple(lines[1:]))

    def __str__(self) -> str:
        return "\n".join((" ".join(("cluster", *self.variants)), *self.steps, ""))


def shrink(history: History, fails: Callable[[History], bool]) -> Iterator[History]:
    """Ever smaller histories that still fail. A replay is expensive, so large parts are dropped first."""
    size = len(history.steps)
    while size > 1:
        size = (size + 1) // 2
        for start in reversed(range(0, len(history.steps), size)):
            candidate = replace(history, steps=history.steps[:start] + history.steps[start + size :])
            if candidate.steps and fails(candidate):
                history = candidate
                yield history
    while simpler := next(filter(fails, _simplifications(history)), None):
        history = simpler
        yield history


def _simplifications(history: History) -> Iterator[History]:
    for variant in history.variants:
        if variant not in WITH_OWN_COMMANDS:
            yield replace(history, variants=tuple(other for other in history.variants if other != variant))
    for index, step in enumerate(history.steps):
        for part in step.split(CONCURRENTLY if CONCURRENTLY in step else THEN):
            if part != step:
                yield replace(history, steps=(*history.steps[:index], part, *history.steps[index + 1 :]))
