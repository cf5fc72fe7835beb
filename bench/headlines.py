"""The README's sentences about speed, between two marker comments."""

import textwrap
from collections.abc import Iterator, Mapping

from bench.requirements import NOISE
from bench.results import Entries, Figures, figures
from bench.rows import added_microseconds
from bench.spread import Spread

BEGIN, END = "<!-- benchmarks -->", "<!-- /benchmarks -->"
WIDTH = 120
SINGLE_RUN_NOISE = 0.1
"""The ratios of kernel paths have differed by this much between two runs."""
REQUEST_MICROSECONDS = 1000
"""The CPU time of an ordinary application's request, which puts the added time into proportion."""


def with_headlines(readme: str, entries: Entries) -> str:
    if BEGIN not in readme or END not in readme:
        raise SystemExit(f"bench: README.md lacks the markers {BEGIN} and {END}; add both")
    before, after = readme[: readme.index(BEGIN)], readme[readme.index(END) :]
    measured = figures(entries)
    topics = _one_host, _between_hosts, _through_the_host, _localhost, _compose, _fallback
    texts = (" ".join(topic(measured)) for topic in topics)
    items = [
        textwrap.fill(f"- {text}", WIDTH, subsequent_indent="  ", break_on_hyphens=False)
        for text in texts
        if text
    ]
    return "\n".join([before + BEGIN, *items, after])


def _one_host(measured: Figures) -> Iterator[str]:
    if applications := measured.get("applications"):
        redis, opening = (_compared(applications["bridge"][name]) for name in ("redis", "nginx_connections"))
        yield f"**On one host**, Redis is {redis} on Docker's bridge."
        yield f"New connections are {opening} on the bridge."


def _between_hosts(measured: Figures) -> Iterator[str]:
    if wireguard := measured.get("wireguard"):
        condition = " (measured on an emulated CPU)" if wireguard["emulated"] else ""
        routed, hosts = (_compared(wireguard[rival]["stream"]) for rival in ("routed", "hosts"))
        yield f"**Between hosts**, encrypted traffic is {routed} routing containers over WireGuard,"
        yield f"and {hosts} WireGuard alone{condition}."
    if applications := measured.get("applications"):
        yield f"Unencrypted, Redis is {_compared(applications['overlay']['redis'])} on Docker's overlay."


def _through_the_host(measured: Figures) -> Iterator[str]:
    """The worst of the three paths, for each figure."""
    if (host := measured.get("one_host")) and (published := measured.get("published")):
        paths = host["egress"], host["ports"], published["user_defined"]
        request, connection = (
            max(added_microseconds(path[measure]).median for path in paths)
            for measure in ("round_trips", "connections")
        )
        shares = (f"{100 * added / REQUEST_MICROSECONDS:.0f} %" for added in (request, connection))
        ratio, megabytes = (min(path["stream"][key].median for path in paths) for key in ("ratio", "tulle"))
        yield f"**Egress and inbound ports** (Docker's or tulle's) cost {request:.0f} µs more per request"
        yield f"than on a bridge, or {connection:.0f} µs with a new connection. That is {' or '.join(shares)}"
        yield f"for an application that needs {REQUEST_MICROSECONDS / 1000:g} ms per request."
        yield f"Peak throughput is up to {100 * (1 - ratio):.0f} % lower, at {megabytes * 8e-3:.0f} Gbit/s."


def _localhost(measured: Figures) -> Iterator[str]:
    if host := measured.get("one_host"):
        added = added_microseconds(host["loopback"]["round_trips"]).median
        loss = 100 * (1 - host["loopback"]["stream"]["ratio"].median)
        yield f"**The host's localhost traffic** costs {added:.0f} µs more per request,"
        yield f"and loses {loss:.0f} % of its peak throughput, because it passes tulle's nftables chains."


def _compose(measured: Figures) -> Iterator[str]:
    if projects := measured.get("compose", {}).get("projects"):
        worst = max(each[host]["up"]["ratio"].median for each in projects for host in ("creating", "joining"))
        yield f"**`docker compose up`** takes about {100 * (worst - 1):.0f} % longer."


def _fallback(measured: Figures) -> Iterator[str]:
    if (sleeve := measured.get("sleeve")) and (relay := measured.get("relay")):
        gigabits = sleeve["stream"]["tulle"].median * 8e-3
        yield f"**Without kernel WireGuard**, the daemon encrypts {gigabits:.1f} Gbit/s."
        relayed = _compared(relay["wan"]["0"]["cubic"])
        yield f"Through a relay on a WAN, it is {relayed} the mesh VPN Nebula."


def _compared(rate: Mapping[str, Spread]) -> str:
    """The median in words. "Faster" needs every run to be faster, and a single run to be clearly faster."""
    ratios = rate["ratio"]
    gain = round(ratios.median - 1, 2)
    needed = 1 + SINGLE_RUN_NOISE if len(ratios.values) == 1 else 1
    if abs(gain) <= NOISE or (gain > 0 and min(ratios.values) < needed):
        return "as fast as"
    return f"{100 * abs(gain):.0f} % {'faster' if gain > 0 else 'slower'} than"
