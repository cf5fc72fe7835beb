"""The rules of the catalog."""

import re
from graphlib import TopologicalSorter
from pathlib import Path

from tulle.problems import Code, Problem, limited
from tulle.problems.causes import CAUSES
from tulle.problems.reference import reference

ROOT = Path(__file__).parents[3]
PROVOKED = re.compile(r"^[^#\n]*\b(?:provoked|provoked_alone|followed)\(\s*Code\.(\w+)", re.MULTILINE)


def test_each_code_is_provoked_by_a_test() -> None:
    """This reads the source, so it does not depend on which tests run, or in which process."""
    sources = (path.read_text() for path in ROOT.glob("tests/**/test_*.py"))
    provoked = {name for source in sources if "Code." in source for name in PROVOKED.findall(source)}
    missing = [code.name for code in Code if code.name not in provoked]
    assert not missing, f"cause {missing} in a test, and assert each with provoked() from problem_codes.py"


def test_the_reference_is_current() -> None:
    page = "docs/reference/problems.md"
    assert (ROOT / page).read_text() == f"{reference()}\n", f"run python -m tulle.problems.reference > {page}"


def test_no_code_follows_from_itself() -> None:
    assert set(TopologicalSorter(CAUSES).static_order()) >= CAUSES.keys()  # a cycle raises CycleError


def test_many_problems_with_one_code_hide_no_other_code() -> None:
    unavailable = [Problem(Code.PORT_UNAVAILABLE, str(port)) for port in range(5)]
    conflict = Problem(Code.PORT_CONFLICT, "80")
    rest = Problem(Code.PORT_UNAVAILABLE, "3 more ports", "list them")
    assert limited([*unavailable, conflict], 2, "ports", "list them") == [*unavailable[:2], conflict, rest]
