"""``scripts/stress planted-bugs``: plants one bug at a time in a copy of the source, and plays the tour."""

import os
import shutil
import sys
import tempfile
from pathlib import Path
from typing import NamedTuple

from stress.operations.history import KEPT_HISTORIES, History
from stress.operations.runs import replay

SOURCE = Path(__file__).parents[3] / "src/tulle"


class Bug(NamedTuple):
    """Replaces a text that occurs once in a file, and must cause a finding of this ``kind``."""

    kind: str
    file: str
    old: str
    new: str


BUGS = {
    "aliases-get-no-records": Bug(
        "name",
        "runtimes/docker/plugin/containers/endpoint_names.py",
        "[container.name, *interface.aliases]",
        "[container.name]",
    ),
    "rename-is-ignored": Bug("name", "runtimes/docker/events_and_restarts.py", '"rename", ', ""),
    "health-is-ignored": Bug(
        "name", "core/containers/inventory.py", "None if self.healthy else Reason.HEALTH_CHECK", "None"
    ),
    "allow-label-is-ignored": Bug(
        "policy", "features/policy/effective_rules.py", '_parsed(applied[LABEL], "label")', "OPEN"
    ),
    "drain-is-not-reported": Bug("status", "features/drain/feature.py", "self._drains.problems()", "[]"),
}


def main() -> int:
    names = list(BUGS) if sys.argv[1:] in ([], ["all"]) else sys.argv[1:]
    if unknown := set(names) - BUGS.keys():
        sys.exit(f"there is no bug {min(unknown)}; choose from {', '.join(BUGS)}")
    tour, survivors = History.parse((KEPT_HISTORIES / "tour.txt").read_text()), []
    with tempfile.TemporaryDirectory() as directory:
        copy = shutil.copytree(SOURCE, Path(directory, "tulle"))
        os.environ["PYTHONPATH"] = directory  # for the daemons
        for name in names:
            bug = BUGS[name]
            original = (copy / bug.file).read_text()
            if original.count(bug.old) != 1:
                sys.exit(f"{name} no longer fits {bug.file}; update tests/stress/operations/planted_bugs.py")
            (copy / bug.file).write_text(original.replace(bug.old, bug.new))
            finding = replay(name, tour)
            (copy / bug.file).write_text(original)
            if finding is None or finding.kind != bug.kind:
                survivors.append(name)
    print(f"planted bugs: {len(names) - len(survivors)} of {len(names)} found; missed: {survivors or 'none'}")
    return int(bool(survivors))


if __name__ == "__main__":
    sys.exit(main())
