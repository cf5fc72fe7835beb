"""docs/measurements.md and the README's figures are what ``python -m bench.page`` makes of bench/results."""

import re
from importlib import import_module
from itertools import islice
from pathlib import Path

import pytest

from bench import requirements, results
from bench.headlines import BEGIN, END, with_headlines
from bench.page import page, pages
from bench.parts import ON_REQUEST, PARTS, whole_run

CONDITIONS = {
    "version": "9.8.7",
    "commit": "abcd1234",
    "source": "1",
    "machine": "Linux",
    "rivals": {"Docker": "28.5"},
}


def entry(*runs: object) -> dict[str, object]:
    return CONDITIONS | {"runs": list(runs)}


def ratios(**by_measure: float) -> dict[str, dict[str, float]]:
    return {measure: {"ratio": ratio} for measure, ratio in by_measure.items()}


def applications(against_overlay: float) -> dict[str, object]:
    return {"bridge": ratios(redis=1, nginx_connections=1), "overlay": ratios(redis=against_overlay)}


def headlines(entries: results.Entries) -> str:
    return " ".join(with_headlines(f"{BEGIN}\n{END}", entries).split())


def test_the_pages_are_up_to_date() -> None:
    """If this fails: python -m bench.page"""
    for path, text in pages(results.load()).items():
        assert path.read_text() == text


@pytest.mark.parametrize("part", PARTS)
def test_a_part_without_a_result_is_marked(part: str) -> None:
    entries = {name: found for name, found in results.load().items() if name != part}
    text = page(entries)
    recorded, _, unrecorded = text.partition("| Part |")[2].partition("Not recorded yet:")
    assert f"`{part}`" not in recorded
    assert f"`{part}`" in unrecorded
    assert not re.search(r"\| +\|", text)
    assert with_headlines(f"{BEGIN}\n{END}", entries).count("\n- ") in (4, 5, 6)


@pytest.mark.parametrize("part", PARTS)
def test_each_part_can_be_imported(part: str) -> None:
    """CI runs no part, so this is all that notices a renamed helper of the lab."""
    assert callable(import_module(f"bench.{part}").run)


def test_losses_beyond_the_noise_are_marked() -> None:
    rates = ratios(stream=1.2, round_trips=0.98, connections=0.7)
    text = page({"sleeve": entry(rates), "docker_run": entry({"ratio": 1.2})})
    assert "| Case | Throughput | Round trips | New connections |" in text
    assert "| 1.20× | 0.98× | **0.70×** |" in text
    assert "| **1.20× as long** |" in text
    assert "| `sleeve`, `docker_run` | 1 | tulle 9.8.7 (abcd1234), Docker 28.5 |" in text
    assert text.count("On Linux:") == 1


def test_several_runs_give_a_range_and_absolute_figures() -> None:
    runs = [{"1": {"cubic": {"ratio": ratio, "tulle": ratio, "rival": 1}}} for ratio in (0.9, 0.5, 0.7)]
    assert "| **0.50 to 0.90×** (5.6 Mbit/s) |" in page({"sleeve_wan": entry(*runs)})


@pytest.mark.parametrize(
    ("worst", "median", "words"),
    [
        (0.5, 0.6, "40 % slower than"),
        (0.5, 0.97, "as fast as"),
        (0.9, 1.2, "as fast as"),
        (1.1, 1.2, "20 % faster than"),
    ],
)
def test_the_readme_puts_the_median_into_words(worst: float, median: float, words: str) -> None:
    runs = [applications(ratio) for ratio in (worst, 2, median)]
    assert f"Redis is {words} on Docker's overlay" in headlines({"applications": entry(*runs)})


@pytest.mark.parametrize(
    ("ratio", "words"), [(0.92, "8 % slower than"), (1.04, "as fast as"), (1.2, "20 % faster than")]
)
def test_a_single_run_claims_no_small_gain(ratio: float, words: str) -> None:
    assert f"Redis is {words} on Docker's overlay" in headlines({"applications": entry(applications(ratio))})


def test_the_readme_gives_the_worst_cost_of_passing_the_host() -> None:
    def path(ratio: float) -> dict[str, dict[str, float]]:
        rivals = {"stream": 2000, "round_trips": 25_000, "connections": 5000}
        return {name: {"ratio": ratio, "tulle": ratio * rate} for name, rate in rivals.items()}

    host = {"egress": path(0.9), "ports": path(0.8), "loopback": path(0.95)}
    text = headlines({"one_host": entry(host), "published": entry({"user_defined": path(0.85)})})
    assert "10 µs more per request than on a bridge, or 50 µs with a new connection" in text
    assert "That is 1 % or 5 %" in text
    assert "up to 20 % lower, at 13 Gbit/s" in text
    assert "localhost traffic** costs 2 µs more per request, and loses 5 %" in text


def test_a_recovery_shows_the_figures_that_were_recorded() -> None:
    small, medium = {"hosts": 4, "bytes": 1}, {"hosts": 20, "bytes": 1, "failover_s": 1}
    assert "| Recovery" not in page({"cluster": entry({"small": small, "medium": medium})})
    cluster = entry({"small": small, "medium": medium | {"recovery_s": 3.2, "recovery_cpu_s": 0.25}})
    text = page({"cluster": cluster, "large_cluster": entry(medium | {"hosts": 100, "recovery_s": 18})})
    assert "| 20 hosts | 1 bytes/s | 1.0 s | 3 s | 0.25 s |" in text
    assert "| 100 hosts | 1 bytes/s | 1.0 s | 18 s | - |" in text


def test_the_cost_of_a_network_is_shown_with_one_host_off_too() -> None:
    large = {"hosts": 100, "bytes": 1, "create_s": 0.5, "one_off_create_s": 2}
    text = page({"large_cluster": entry(large)})
    assert "| 100 hosts | 0.50 s |\n| 100 hosts, one of them off | 2.00 s |" in text


def test_compose_is_on_the_page_and_in_the_readme() -> None:
    others = {"down": 0.9, "restart": 1.1, "recreate": 1.4}
    durations = {"creating": ratios(up=1.2, **others), "joining": ratios(up=1.3, **others)}
    project = {"services": 20, "cpu_ms": {"creating": 40, "bridge": 5}, **durations}
    project["against_plugin"] = dict.fromkeys(durations, ratios(up=1.01, **others))
    project["against_previous"] = dict.fromkeys(durations, ratios(up=1.1, **others))
    host = {"containers": 100, "cpu_percent": 1.5, "restart_s": 2}
    entries = {"compose": entry({"projects": [project], "hosts": [host]})}
    assert "100 containers | 1.50 % | 2.0 s |" in page(entries)
    assert "| 20 services | **1.20× as long** | 0.90× as long |" in page(entries)
    assert "against a minimal plugin | 1.01× as long |" in page(entries)
    assert "against the previous release | **1.10× as long** |" in page(entries)
    assert "takes about 30 % longer" in with_headlines(f"{BEGIN}\n{END}", entries)


def timed_commands(ratio: float) -> list[dict[str, object]]:
    """A run in which all commands and routes take ``ratio`` times as long as Docker's."""
    times = {"ratio": ratio, "tulle": 0.1 * ratio, "rival": 0.1}
    timed = {"commands": {"trace": times | {"ratio": 5}, "dns ls": times}, "routes": {"/report": times}}
    return [{"hosts": 20, "containers": 5, "map_s": 0.5, "restart_s": 1.0} | timed]


def timed_names(case: str, measure: str, ratio: float, lost: int = 0) -> dict[str, object]:
    row = {"case": case, "measure": measure, "tulle": 100 * ratio, "bridge": 100, "ratio": ratio}
    return {"rows": [row], "burst": 600, "lost in a burst": [0, 0], "restart": {"sent": 200, "lost": lost}}


def test_a_resolver_library_is_shown_without_a_rate() -> None:
    text = page({"dns_in_containers": entry(timed_names("musl", "cpu, us", 0.3))})
    assert "| `getaddrinfo` of musl | - | - | 0.30× as long" in text
    assert "while the daemon restarts | 0 | - |" in text


def test_commands_are_shown_beside_docker_and_only_a_slower_listing_is_marked() -> None:
    text = page({"commands": entry(timed_commands(1.5))})
    assert "| Case | 20 hosts × 5 |" in text
    assert "| Docker: `docker ps` | 100 ms |\n| `trace` | 150 ms |\n| `dns ls` | **150 ms** |" in text
    assert "| `/report` | 150 ms |" in text
    assert "| The daemon's restart | 1.00 s |" in text


def test_init_is_timed_only_without_containers() -> None:
    sizes = [{"hosts": 2, "containers": 5, "init": 2, "join": 3}, {"hosts": 2, "containers": 50, "join": 4}]
    text = page({"installation": entry(sizes)})
    assert "| `init` | 2.0 s | - |" in text
    assert "| `join` | 3.0 s | 4.0 s |" in text


def test_make_install_and_the_project_commands_have_a_row_for_each_size() -> None:
    times = {"ratio": 1.5, "tulle": 3, "rival": 2}
    install = {"first_s": 61.2, "sizes": [{"hosts": 20, "containers": 30, "again": times}]}
    commands = dict.fromkeys(("start", "unchanged", "listing", "move"), times)
    size = {"services": 40, "files": 20_000, "megabytes": 2000} | commands
    text = page({"make_install": entry(install), "project_commands": entry([size])})
    assert "| The first time | 61 s |\n| Again, among 20 hosts × 30 | **1.50× as long** (3.0 s) |" in text
    assert f"| 40 services; 2,000 MB in 20,000 files |{' **1.50× as long** (3.0 s) |' * 4}" in text


def test_one_host_shows_the_time_that_is_added_to_a_round_trip() -> None:
    trips = {"round_trips": {"ratio": 0.8, "tulle": 40_000, "rival": 50_000}}
    paths = dict.fromkeys(("containers", "egress", "ports", "loopback"), trips)
    assert "| The host's loopback | **0.80×** (40,000/s) | 5.0 µs |" in page({"one_host": entry(paths)})


def test_a_project_that_stays_on_dockers_bridge_has_its_rows() -> None:
    trips = {"round_trips": {"ratio": 0.8, "tulle": 40_000, "rival": 50_000}}
    paths = ("containers", "egress", "ports", "loopback")
    measured = dict.fromkeys((*paths, *(f"bystander_{path}" for path in paths[:3])), trips)
    assert page({"one_host": entry(measured)}).count("| Bystander: ") == 3


def test_applications_are_on_the_page_and_in_the_readme() -> None:
    rates = {"bridge": ratios(redis=1.01, nginx_connections=0.9), "overlay": ratios(redis=1.5)}
    entries = {"applications": entry(rates)}
    assert "bridge | 1.01× | **0.90×** |\n| Two hosts, against the overlay | 1.50× | - |" in page(entries)
    assert "Redis is as fast as on Docker's bridge" in with_headlines(f"{BEGIN}\n{END}", entries)


def test_repeating_a_run_changes_only_the_counts() -> None:
    once = {part: found | {"runs": found["runs"][:1]} for part, found in results.load().items()}
    twice = {part: found | {"runs": found["runs"] * 2} for part, found in once.items()}
    counts = re.compile(r"\d+ of \d+|\| \d \|")
    assert counts.sub("", page(twice)) == counts.sub("", page(once))


def test_runs_accumulate_until_the_source_changes(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(results, "DIRECTORY", tmp_path)
    results.add_run("sleeve", CONDITIONS, 1)
    results.add_run("sleeve", CONDITIONS | {"commit": "only the manual changed"}, 2)
    assert results.load()["sleeve"]["runs"] == [1, 2]
    results.add_run("sleeve", CONDITIONS | {"source": "2"}, 3)
    assert results.load()["sleeve"]["runs"] == [3]


def test_only_an_interrupted_run_skips_parts(tmp_path: Path) -> None:
    progress, regular = tmp_path / "progress", [part for part in PARTS if part not in ON_REQUEST]
    assert list(islice(whole_run(progress), 3)) == regular[:3]
    assert list(whole_run(progress)) == regular[2:]
    assert list(whole_run(progress)) == regular


def test_only_the_text_between_the_markers_changes() -> None:
    entries = {"applications": entry(applications(2))}
    readme = with_headlines(f"before\n{BEGIN}\nold\n{END}\nafter\n", entries)
    assert re.fullmatch(rf"before\n{BEGIN}\n- .*\n- .*100 % faster.*\n{END}\nafter\n", readme)


@pytest.mark.parametrize(
    ("part", "run", "is_missed"),
    [
        ("published", {"previous": ratios(stream=0.97), "user_defined": ratios(stream=0.7)}, False),
        ("published", {"previous": ratios(stream=0.96)}, True),
        ("host_traffic", {"previous_forwarding": ratios(connections=0.9)}, True),
        ("failover", {"power": {"dns": [1.0, 2.5]}, "cut": {"dns": [0.0]}}, False),
        ("failover", {"power": {"dns": [1.0, 2.6]}}, True),
        ("failover", {"cut": {"dns": [0.05]}}, True),
        ("wan_failover", {"power": {"dns": [3.0]}}, False),
        ("wan_failover", {"power": {"dns": [3.1]}}, True),
        ("dns_in_containers", timed_names("many names", "queries/s", 2.5), False),
        ("dns_in_containers", timed_names("many names", "queries/s", 2.4), True),
        ("dns_in_containers", timed_names("many names", "latency, us", 0.36), True),
        ("dns_in_containers", timed_names("an external name", "latency, us", 1.0), False),
        ("dns_in_containers", timed_names("musl", "cpu, us", 0.5, lost=1), True),
        ("bare_wire", {"headroom_megabits": 600, "round_trip_ms": 30.6}, False),
        ("bare_wire", {"headroom_megabits": 200, "round_trip_ms": 30.6}, True),
        ("bare_wire", {"headroom_megabits": 600, "round_trip_ms": 32}, True),
        ("swarm_partitions", {"alone": {"rival": {"succeeded": 1, "tried": 2}}}, False),
        ("swarm_partitions", {"alone": {"tulle": {"succeeded": 1, "tried": 2}}}, True),
        (
            "swarm_partitions",
            {"alone": {"tulle": {"succeeded": 1, "tried": 1, "intact": 1, "running": 2}}},
            True,
        ),
        ("etcd_partitions", {"no partition": {"rival": {"succeeded": 1, "tried": 2}}}, True),
    ],
)
def test_requirements(part: str, run: object, is_missed: bool) -> None:
    assert len(list(requirements.missed(part, [run]))) == is_missed


@pytest.mark.parametrize(("streams", "is_missed"), [((0.95, 1.0, 1.02), False), ((0.95, 0.96, 1.02), True)])
def test_the_median_decides_on_a_regression(streams: tuple[float, ...], is_missed: bool) -> None:
    runs = [{"previous": ratios(stream=stream)} for stream in streams]
    assert len(list(requirements.missed("published", runs))) == is_missed
