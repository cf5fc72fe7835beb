"""The figures in the README, between two marker comments."""

from collections.abc import Iterator

from bench.results import Figures
from bench.rows import dns_ratios, successes

BEGIN, END = "<!-- benchmarks -->", "<!-- /benchmarks -->"


def with_headlines(readme: str, figures: Figures) -> str:
    if BEGIN not in readme or END not in readme:
        raise SystemExit(f"bench: README.md lacks the markers {BEGIN} and {END}; add both")
    lines = "".join(f"- {line}\n" for line in _headlines(figures))
    return f"{readme[: readme.index(BEGIN)]}{BEGIN}\n{lines}{readme[readme.index(END) :]}"


def _headlines(figures: Figures) -> Iterator[str]:
    """The sleeve has none: its recorded ratio varies too much, and needs a wire that nobody has."""
    if wireguard := figures.get("wireguard"):
        condition = ", on an emulated CPU" if wireguard["emulated"] else ""
        yield (
            f"Encrypted traffic has {wireguard['routed']['stream']:.2f}× the TCP throughput of containers"
            f" routed over plain WireGuard{condition}."
        )
    if (overlay := figures.get("overlay")) and overlay.get("segmented"):
        yield (
            f"Unencrypted traffic has {overlay['segmented']['stream']:.2f}× the throughput of Docker's"
            f" overlay with 1,500-byte packets on the wire, and {overlay['offloaded']['stream']:.2f}× with"
            " 64 KB."
        )
    if published := figures.get("published"):
        yield (
            "A published port on the container's own host has"
            f" {published['user_defined']['stream']:.2f}× the throughput of Docker's `-p`."
        )
    if dns := figures.get("dns_in_containers"):
        rate, latency = (
            dns_ratios(dns, measure)["external names"] for measure in ("queries/s", "latency, us")
        )
        yield (
            f"Lookups of external DNS names reach {rate:.2f}× the rate on a bridge, and take"
            f" {latency:.1f}× as long."
        )
    if swarm := figures.get("swarm_partitions"):
        yield (
            f"With one and then all of three hosts cut off, {successes(swarm, 'tulle')} host-local Docker"
            " commands (create a network; start, ping and remove a container) succeeded. With Swarm, which"
            f" needs a majority, {successes(swarm, 'rival')} did."
        )
