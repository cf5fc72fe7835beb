"""How collisions of peer IDs are recorded."""

from tulle.mesh.links.problems import MAX_REMEMBERED, MEMORY_SECONDS, RESTART_SECONDS, ProblemKind, Problems
from tulle.mesh.peername import PeerName


def test_a_collision_is_remembered_for_some_minutes_from_when_it_was_last_seen() -> None:
    problems = Problems(PeerName(1))
    problems.note(ProblemKind.NAMES, "a and b", 0.0)
    problems.note(ProblemKind.NAMES, "c and d", 1.0)
    problems.note(ProblemKind.NAMES, "a and b", 100.0)
    assert problems.current(ProblemKind.NAMES, 101.0) == ["c and d", "a and b"]
    assert problems.current(ProblemKind.NAMES, MEMORY_SECONDS + 50) == ["a and b"]
    assert problems.current(ProblemKind.NAMES, MEMORY_SECONDS + 100) == []


def test_memory_is_bounded() -> None:
    problems = Problems(PeerName(1))
    for number in range(1000):
        problems.note(ProblemKind.TERMS, f"collision {number}", 0.0)
    assert len(problems.current(ProblemKind.TERMS, 0.0)) == MAX_REMEMBERED


def test_descriptions_from_our_previous_run_are_no_problem() -> None:
    problems = Problems(PeerName(1))
    problems.foreign_description(10.0)
    problems.foreign_description(10.0 + RESTART_SECONDS)
    assert problems.current(ProblemKind.NAMES, 50.0) == []


def test_wrong_descriptions_long_after_a_restart_come_from_another_host() -> None:
    problems = Problems(PeerName(1))
    problems.foreign_description(10.0)
    problems.foreign_description(10.1 + RESTART_SECONDS)
    (text,) = problems.current(ProblemKind.NAMES, 50.0)
    assert "00:00:00:00:00:01" in text
    assert "--name" in text


def test_unauthenticated_hosts_displace_no_other_problem() -> None:
    problems = Problems(PeerName(1))
    problems.note(ProblemKind.TERMS, "another range", 0.0)
    for number in range(1000):
        problems.note(ProblemKind.UNAUTHENTICATED, f"stranger {number}", 1.0)
    assert problems.current(ProblemKind.TERMS, 2.0) == ["another range"]
    assert len(problems.current(ProblemKind.UNAUTHENTICATED, 2.0)) == MAX_REMEMBERED
