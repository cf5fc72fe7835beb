"""``tulle simulate``: what it runs, what it shows, and how it says that something failed."""

from pathlib import Path

import click
import pytest

from cli.conftest import Run
from tulle.cli.commands.simulate import Rate, Share
from tulle.sim.checks import Resolves
from tulle.sim.operations import Crash
from tulle.sim.plan import Plan
from tulle.sim.scenario import SCENARIOS, Scenario
from tulle.sim.settings import Settings

EXAMPLE = Path(__file__).parents[4] / "docs" / "examples" / "my_scenario.py"


def _broken(plan: Plan) -> None:
    plan.cluster(Settings(hosts=2, start_spread=0.1))
    plan.wait(1)
    plan.do(Crash(2), Resolves("nobody", 1))


@pytest.mark.parametrize(("text", "per_minute"), [("5/min", 5), ("2/s", 120), ("30/h", 0.5), ("1.5", 1.5)])
def test_rates_are_parsed(text: str, per_minute: float) -> None:
    assert Rate().convert(text, None, None) == per_minute


@pytest.mark.parametrize(("text", "share"), [("40%", 0.4), ("0.4", 0.4), ("100%", 1), ("0", 0)])
def test_shares_are_parsed(text: str, share: float) -> None:
    assert Share().convert(text, None, None) == share


@pytest.mark.parametrize("text", ["", "x", "5/day", "-1", "5%"])
def test_invalid_rates_are_refused(text: str) -> None:
    with pytest.raises(click.BadParameter, match="write it like 5/min"):
        Rate().convert(text, None, None)


@pytest.mark.parametrize("text", ["", "140%", "1.1", "-0.5", "half"])
def test_invalid_shares_are_refused(text: str) -> None:
    with pytest.raises(click.BadParameter, match="write it like 40%"):
        Share().convert(text, None, None)


@pytest.mark.parametrize(
    ("words", "said"),
    [
        ("", "give either scenarios"),
        ("--all chaos", "give either scenarios"),
        ("--churn 5/min", "--churn needs --peers"),
        ("--peers 0", "is not in the range"),
        ("--peers 4 --seeds 3", "--seeds is for scenarios"),
        ("--peers 4 --partition 10%", "all of them on one side"),
        ("--peers 4 --partition 100%", "all of them on one side"),
    ],
)
def test_invalid_command_lines_are_refused(tulle: Run, words: str, said: str) -> None:
    got = tulle("simulate", *words.split())
    assert got.status == 2
    assert said in got.err


def test_an_unknown_scenario_is_refused(tulle: Run) -> None:
    got = tulle("simulate", "nonsense")
    assert got.status == 1
    assert "there is no scenario nonsense" in got.err


@pytest.mark.slow
def test_custom_scenarios_run(tulle: Run, tmp_path: Path) -> None:
    try:
        got = tulle("simulate", str(EXAMPLE), "--seeds", "2")
    finally:
        del SCENARIOS["two-sites"]
    assert got.status == 0
    assert "two-sites  2     0" in got.out
    empty = tmp_path / "empty.py"
    empty.write_text("")
    assert "has no @scenario" in tulle("simulate", str(empty)).err
    assert "cannot run" in tulle("simulate", str(tmp_path / "missing.py")).err


SCENARIO = """\
from tulle.sim.operations import Crash
from tulle.sim.scenario import scenario
from tulle.sim.settings import Settings
@scenario("of my own")
def write(plan):
    {}
"""


@pytest.mark.parametrize(
    ("text", "said"),
    [
        ("x = (", "line 1: '(' was never closed"),
        ("\nx = int('a')", "line 2: ValueError: invalid literal"),
        ("import nothing_like_this", "line 1: ModuleNotFoundError: No module named"),
        ("raise SystemExit(3)", "line 1: SystemExit: 3"),
        ("x\0", "source code"),
        (SCENARIO.format("plan.wat(1)"), "line 6: AttributeError: 'Plan' object has no attribute 'wat'"),
        (SCENARIO.format("plan.cluster(Settings(hosts='3'))"), "line 6: TypeError: "),
        (SCENARIO.format("plan.cluster(Settings(hosts=0))"), "line 6: ValueError: a cluster needs a host"),
        (SCENARIO.format("plan.do(Crash(4))"), "line 6: ValueError: there is no host 4; this cluster has 3"),
        (SCENARIO.format("plan.do('crash')"), "line 6: TypeError: 'crash' is not an operation"),
        (SCENARIO.replace("(plan)", "()").format("pass"), "TypeError: write() takes 0 positional arguments"),
    ],
)
def test_an_error_in_a_scenario_file_is_reported_with_its_line(
    tulle: Run, tmp_path: Path, text: str, said: str
) -> None:
    file = tmp_path / "mine.py"
    file.write_text(text)
    got = tulle("simulate", str(file))
    SCENARIOS.pop("of my own", None)
    assert (got.status, got.err.count("\n")) == (1, 1)
    assert got.err.startswith(f"tulle: cannot run {file}")
    assert said in got.err


def test_the_list_has_every_scenario(tulle: Run) -> None:
    got = tulle("simulate", "--list")
    assert got.status == 0
    assert all(name in got.out for name in SCENARIOS)


@pytest.mark.slow
def test_a_custom_cluster_is_simulated(tulle: Run, tmp_path: Path) -> None:
    page = tmp_path / "page.html"
    got = tulle("simulate", "--peers", "3", "--minutes", "0.2", "--partition", "40%", "--report", str(page))
    assert got.status == 0
    assert "Containers started" in got.out
    assert "share of other hosts that a host can reach" in got.out
    assert "<svg" in page.read_text()
    assert "http" not in page.read_text()


def test_a_report_that_cannot_be_written_is_reported_before_anything_runs(tulle: Run) -> None:
    got = tulle("simulate", "chaos", "--report", "/nowhere/page.html")
    assert got.status == 1
    assert "no such directory" in got.err


def test_a_failure_comes_with_its_schedule_and_beliefs(tulle: Run, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(SCENARIOS, "broken", Scenario("broken", "is broken", (), _broken, 0))
    got = tulle("simulate", "broken", "--seed", "3")
    assert got.status == 1
    assert "broken, seed 3: nobody has 0 addresses on h" in got.out
    assert "The shortest schedule found (2 steps" in got.out
    assert "Crash" not in got.out
    assert "knows nobody; frames pass to nobody" in got.out
