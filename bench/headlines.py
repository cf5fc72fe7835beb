"""The figures in the README, between two marker comments, and the restart time in limits.md."""

import re
from collections.abc import Iterator, Mapping
from typing import NamedTuple

from bench.requirements import NOISE
from bench.results import MIN_RUNS, Entries, Figures, figures
from bench.rows import Rates, dns_ratios, intact, successes
from bench.spread import Spread

BEGIN, END = "<!-- benchmarks -->", "<!-- /benchmarks -->"
_HEAD = "| Traffic{runs} | Compared with | Faster, or within {noise:.0f} % | Slower |\n|---|---|---|---|\n"
_RESTART_TIME = re.compile(r"A restart takes .*?\.(?=\s)")
_MEASURES = {"stream": "throughput", "cubic": "throughput", "connections": "new connections"}


class Headline(NamedTuple):
    """A row of the table. ``ratios`` are tulle's rates divided by the rival's, by their titles."""

    part: str
    traffic: str
    rival: str
    ratios: Mapping[str, Spread]


def with_headlines(readme: str, entries: Entries) -> str:
    if BEGIN not in readme or END not in readme:
        raise SystemExit(f"bench: README.md lacks the markers {BEGIN} and {END}; add both")
    measured = figures(entries)
    before, after = readme[: readme.index(BEGIN)], readme[readme.index(END) :]
    return f"{before}{BEGIN}\n{_table(entries)}{_compose(entries)}{_partitions(measured)}{after}"


def with_restart_time(limits: str, entries: Entries) -> str:
    if "compose" not in entries:
        return limits
    single, full = figures(entries)["compose"]["hosts"]
    sentence = (
        f"A restart takes about {single['restart_s'].median:.1f} s with one container, and"
        f" {full['restart_s'].median:.1f} s with {full['containers'].median:.0f}."
    )
    text, count = _RESTART_TIME.subn(sentence, limits)
    if count != 1:
        raise SystemExit('bench: docs/limits.md needs one sentence that begins with "A restart takes"')
    return text


def _compose(entries: Entries) -> str:
    if not (projects := figures(entries).get("compose", {}).get("projects")):
        return ""
    cases = [project[host] for project in projects for host in ("creating", "joining")]

    def ratios(*commands: str) -> str:
        medians = [case[command]["ratio"].median for case in cases for command in commands]
        return f"{min(medians):.2f} to {max(medians):.2f}×"

    sizes = " or ".join(f"{project['services']}" for project in projects)
    return (
        f"\nWith {sizes} services, `docker compose up` takes {ratios('up')} as long as on a bridge."
        f" Restarting, recreating and removing them takes {ratios('restart', 'recreate', 'down')} as long."
        f" These ranges cover the sizes and commands{_few_runs(len(entries['compose']['runs']))}.\n"
    )


def _partitions(measured: Figures) -> str:
    if not (swarm := measured.get("swarm_partitions")):
        return ""
    return (
        f"\nDuring network partitions, {successes(swarm, 'tulle')} Docker commands succeeded with tulle, and"
        f" {successes(swarm, 'rival')} with Swarm's overlay. Afterwards, {intact(swarm, 'tulle')} containers"
        " on tulle had unique addresses and were reachable from all hosts.\n"
    )


def _table(entries: Entries) -> str:
    """A note on too few runs is in the heading if it applies to all rows."""
    headlines = list(_headlines(figures(entries)))
    notes = [_few_runs(len(entries[headline.part]["runs"])) for headline in headlines]
    common = notes[0] if len(set(notes)) == 1 else ""
    rows = (_row(line, note.removeprefix(common)) for line, note in zip(headlines, notes, strict=True))
    return _HEAD.format(runs=common, noise=100 * NOISE) + "".join(rows)


def _row(headline: Headline, note: str) -> str:
    wins: list[str] = []
    losses: list[str] = []
    for title, ratio in headline.ratios.items():
        column = losses if round(1 - ratio.median, 2) > NOISE else wins
        column.append(f"{title} {ratio:.2f}×")
    cells = headline.traffic + note, headline.rival, ", ".join(wins), ", ".join(losses)
    return f"| {' | '.join(cells)} |\n"


def _few_runs(runs: int) -> str:
    return "" if runs >= MIN_RUNS else f" (only {runs} run{'s' * (runs > 1)})"


def _headlines(merged: Figures) -> Iterator[Headline]:
    if wireguard := merged.get("wireguard"):
        traffic = "Encrypted, on an emulated CPU" if wireguard["emulated"] else "Encrypted"
        yield Headline("wireguard", traffic, "routing over WireGuard", _ratios(wireguard["routed"]))
    if relay := merged.get("kernel_relay"):
        traffic = "Relayed, on an emulated CPU" if relay["emulated"] else "Relayed"
        yield Headline("kernel_relay", traffic, "Nebula", _ratios(relay["nebula"]))
    if relay := merged.get("relay"):
        ratios = _ratios(relay["wan"]["0"]) | {"with 1 % loss": relay["wan"]["1"]["cubic"]["ratio"]}
        yield Headline("relay", "Relayed without WireGuard, on a WAN", "Nebula", ratios)
    if overlay := merged.get("overlay"):
        # Throughput comes from the realistic wire. Connections are measured only on the other wire.
        rates = overlay["offloaded"] | overlay["segmented"]
        yield Headline("overlay", "Unencrypted", "Docker's overlay", _ratios(rates))
    if dns := merged.get("dns_in_containers"):
        yield Headline("dns_in_containers", "DNS queries", "Docker's bridge", dns_ratios(dns, "queries/s"))
    if published := merged.get("published"):
        yield Headline("published", "A published port", "Docker's `-p`", _ratios(published["user_defined"]))
    if host := merged.get("host_traffic"):
        ratios = _ratios(host["containers"])
        yield Headline("host_traffic", "The host's own traffic", "a host without tulle", ratios)


def _ratios(rates: Rates) -> dict[str, Spread]:
    return {title: rates[measure]["ratio"] for measure, title in _MEASURES.items() if measure in rates}
