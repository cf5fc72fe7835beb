"""docs/measurements.md and the README's figures are what ``python -m bench.page`` makes of bench/results."""

import re
from importlib import import_module

import pytest
from bench import requirements, results
from bench.headlines import BEGIN, END, with_headlines
from bench.page import page, pages
from bench.parts import PARTS


def entry(result: object) -> dict[str, object]:
    origin = {"version": "9.8.7", "commit": "abcd1234", "machine": "Linux"}
    return origin | {"rivals": {"Docker": "28.5"}, "result": result}


def test_the_pages_are_up_to_date() -> None:
    """If this fails: python -m bench.page"""
    for path, text in pages(results.load()).items():
        assert path.read_text() == text


def test_the_page_begins_with_a_short_table() -> None:
    title, _comment, table, *_ = page(results.load()).split("\n\n")
    assert title == "# Benchmarks"
    assert 1 <= len(table.splitlines()[2:]) <= 10


@pytest.mark.parametrize("part", PARTS)
def test_a_part_without_a_result_is_left_out(part: str) -> None:
    entries = {name: found for name, found in results.load().items() if name != part}
    text = page(entries)
    assert f"`{part}`" not in text.partition("| Part |")[2]
    assert not re.search(r"\| +\|", text)
    assert with_headlines(f"{BEGIN}\n{END}", results.figures(entries)).count("\n- ") in (4, 5)


@pytest.mark.parametrize("part", PARTS)
def test_each_part_can_be_imported(part: str) -> None:
    """CI runs no part, so this is all that notices a renamed helper of the lab."""
    assert callable(import_module(f"bench.{part}").run)


def test_losses_beyond_the_noise_are_marked() -> None:
    rates = {"stream": 1.2, "round_trips": 0.98, "connections": 0.7}
    text = page({"sleeve": entry(rates), "docker_run": entry({"ratio": 1.2})})
    assert "| throughput 1.20×, round trips 0.98×, new connections **0.70× (slower)** |" in text
    assert "| duration **1.20× as long (slower)** |" in text
    assert "| `sleeve`, `docker_run` | tulle 9.8.7 (abcd1234), Docker 28.5; Linux |" in text


def test_only_the_text_between_the_markers_changes() -> None:
    readme = with_headlines(
        f"before\n{BEGIN}\nold\n{END}\nafter\n", {"published": {"user_defined": {"stream": 2}}}
    )
    assert re.fullmatch(rf"before\n{BEGIN}\n- .*2\.00×.*\n{END}\nafter\n", readme)


@pytest.mark.parametrize(
    ("figures", "is_missed"),
    [
        ({"published": {"previous": {"stream": 0.97}, "user_defined": {"stream": 0.7}}}, False),
        ({"published": {"previous": {"stream": 0.96}}}, True),
        ({"host_traffic": {"previous_forwarding": {"connections": 0.9}}}, True),
        ({"failover": {"power": {"dns": [1.0, 2.5]}, "cut": {"dns": [0.0]}}}, False),
        ({"failover": {"power": {"dns": [1.0, 2.6]}}}, True),
        ({"failover": {"cut": {"dns": [0.05]}}}, True),
        ({"swarm_partitions": {"alone": {"rival": {"succeeded": 1, "tried": 2}}}}, False),
        ({"swarm_partitions": {"alone": {"tulle": {"succeeded": 1, "tried": 2}}}}, True),
        ({"etcd_partitions": {"no partition": {"rival": {"succeeded": 1, "tried": 2}}}}, True),
    ],
)
def test_requirements(figures: results.Figures, is_missed: bool) -> None:
    assert len(list(requirements.missed(figures))) == is_missed
