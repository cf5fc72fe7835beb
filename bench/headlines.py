"""The README's sentences about speed, between two marker comments."""

import textwrap
from collections.abc import Iterator, Mapping

from bench.requirements import NOISE
from bench.results import Entries, Figures, figures
from bench.rows import dns_measures, successes
from bench.spread import Spread

BEGIN, END = "<!-- benchmarks -->", "<!-- /benchmarks -->"
WIDTH = 120


def with_headlines(readme: str, entries: Entries) -> str:
    if BEGIN not in readme or END not in readme:
        raise SystemExit(f"bench: README.md lacks the markers {BEGIN} and {END}; add both")
    before, after = readme[: readme.index(BEGIN)], readme[readme.index(END) :]
    items = [
        textwrap.fill(f"- {sentence}", WIDTH, subsequent_indent="  ", break_on_hyphens=False)
        for sentence in _sentences(figures(entries))
    ]
    return "\n".join([before + BEGIN, *items, after])


def _sentences(measured: Figures) -> Iterator[str]:
    if swarm := measured.get("swarm_partitions"):
        yield (
            f"**tulle keeps working in a network partition:** {successes(swarm, 'tulle')} Docker commands"
            f" succeeded, and {successes(swarm, 'rival')} with Swarm."
        )
    if wireguard := measured.get("wireguard"):
        condition = ", on an emulated CPU" if wireguard["emulated"] else ""
        speed = _compared(wireguard["routed"]["stream"])
        yield f"Encrypted traffic is {speed} plain routing over WireGuard{condition}."
    if overlay := measured.get("overlay"):
        yield f"Unencrypted traffic is {_compared(overlay['segmented']['stream'])} Docker's overlay."
    if dns := measured.get("dns_in_containers"):
        cases = "a container's name", "an external name"
        internal, external = (_compared(dns_measures(dns, case)["queries/s"]) for case in cases)
        yield f"Under load, container names resolve {internal} on a bridge."
        yield f"External names resolve {external} on a bridge."
    if published := measured.get("published"):
        yield f"A published port is {_compared(published['user_defined']['stream'])} Docker's `-p`."
    if host := measured.get("host_traffic"):
        yield f"The host's own traffic is {_compared(host['containers']['stream'])} without tulle."
    if projects := measured.get("compose", {}).get("projects"):
        worst = max(each[host]["up"]["ratio"].median for each in projects for host in ("creating", "joining"))
        yield f"`docker compose up` takes up to {100 * (worst - 1):.0f} % longer than on a bridge."
    if (sleeve := measured.get("sleeve")) and (relay := measured.get("relay")):
        yield (
            f"If a kernel lacks WireGuard, new connections are {_compared(sleeve['connections'])} with"
            f" wireguard-go, and through a relay {_compared(relay['unlimited']['connections'])} with Nebula."
        )


def _compared(rate: Mapping[str, Spread]) -> str:
    gain = round(rate["ratio"].median - 1, 2)
    if abs(gain) <= NOISE:
        return "as fast as"
    return f"{100 * abs(gain):.0f} % {'faster' if gain > 0 else 'slower'} than"
