"""The pages of measurements are what ``python -m bench.page`` makes of bench/results."""

from bench import all_results
from bench.page import EARLIER, PAGE, load, page, pages

from tulle import __version__
from tulle.sim.scenarios import SCENARIOS


def test_the_pages_are_up_to_date() -> None:
    """If this fails: python -m bench.page"""
    for path, text in pages(load()).items():
        assert path.read_text() == text


def test_the_manual_has_only_figures_of_this_version() -> None:
    results = load()
    for version, shown_in in ((__version__, PAGE), ("0.7.0", EARLIER)):
        results["dns"]["version"] = version
        assert [path for path in (PAGE, EARLIER) if "dnsmasq" in pages(results)[path]] == [shown_in]


def test_every_scenario_was_run_and_passed() -> None:
    """If this fails: python -m bench.simulated --seeds 5"""
    results = load()["simulation"]
    assert {name for name in SCENARIOS if not results.get(name, {}).get("seeds")} == set()
    assert {name for name in SCENARIOS if results[name]["failed"]} == set()


def test_optional_parts_appear() -> None:
    source = {"code": "abc1234", "version": "0.7.0", "machine": "Linux"}
    measures = ("TCP throughput", "round trips per second", "new connections per second")
    paths = ("tulle", "tulle, over a relay", "with the programs")
    ratios = dict.fromkeys(paths, dict.fromkeys(measures, 1.25))
    results = load()
    results |= {
        "fast_path": source
        | {"result": {"figures": dict.fromkeys(("plain", "segmented", "docker", "hosts"), ratios)}},
        "failover": source | {"result": {"power": {"dns": [1.0, 3.0, 1.5]}}},
    }
    assert "| TCP throughput, on one core | Docker's overlay | 1.25 |" in page(results)
    assert "| tulle, over a relay | 1.25 | 1.25 | 1.25 | 1.25 |" in page(results)
    assert "| power loss | 1.50 | 3.00 |" in page(results)
    assert "TCP throughput against a VXLAN with a bridge | 1.25 | at least 1.5" in all_results.page(results)


def test_each_part_has_its_version_and_its_rivals() -> None:
    results = load()
    results["dns"] |= {"version": "9.8.7", "code": "abc1234", "rivals": {"dnsmasq": "2.91"}}
    assert "| `dns` | 9.8.7 | abc1234 | dnsmasq 2.91 |" in page(results)


def test_kubernetes_has_a_section_only_with_a_result() -> None:
    results = {part: entry for part, entry in load().items() if part != "kubernetes"}
    assert "## Kubernetes" not in page(results)
    steps = {"relist": {"median": 1200.4, "max": 1300, "loop delay": 4.2}}
    result = {"speed": {"stream": 1.25}, "policies": steps}
    results["kubernetes"] = {"code": "abc1234", "version": "0.7.0", "machine": "Linux", "result": result}
    assert "| TCP throughput | a flannel-style VXLAN | 1.25 |" in page(results)
    assert "| relist | 1,200 | 1,300 | 4 |" in page(results)
