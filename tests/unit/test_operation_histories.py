"""The text form of ``scripts/stress operations``' histories, and their shrinking."""

from pathlib import Path

import pytest

from stress.operations.furnished.differences import ACCEPTED, Difference
from stress.operations.history import History, shrink


def test_a_history_survives_its_text_form() -> None:
    history = History(("kernel-path",), ("h1 partition", "h2 daemon kill & h1 heal"))
    assert History.parse(f"# a comment\n\n{history}") == history


@pytest.mark.parametrize("text", ["", "h1 partition", "cluster kernel-pth\nh1 partition"])
def test_a_wrong_header_is_refused(text: str) -> None:
    with pytest.raises(ValueError, match="begins with `cluster`"):
        History.parse(text)


@pytest.mark.parametrize("position", range(0, 60, 7))
def test_shrinking_leaves_only_the_cause(position: int) -> None:
    steps = [f"h1 sleep {number}" for number in range(60)]
    steps[position] = "h1 partition & h2 daemon kill ; h2 daemon start"
    replays = []

    def fails(history: History) -> bool:
        replays.append(history)
        return all(cause in str(history) for cause in ("live-restore", "h2 daemon kill", "h3 engine crash"))

    *_, smallest = shrink(History(("kernel-path", "live-restore"), (*steps, "h3 engine crash")), fails)
    assert smallest == History(("live-restore",), ("h2 daemon kill", "h3 engine crash"))
    assert len(replays) < 40


@pytest.mark.parametrize("difference", ACCEPTED, ids=lambda difference: difference.quote)
def test_the_manual_describes_each_difference_from_the_twin(difference: Difference) -> None:
    page = (Path(__file__).parents[2] / "docs" / difference.page).read_text()
    assert difference.quote in " ".join(page.split())
