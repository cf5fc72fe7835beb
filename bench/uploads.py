"""Compares the paths "tulle" and "rival" across a WAN wire, with one TCP connection at a time."""

from collections.abc import Mapping, Sequence
from functools import partial

from bench.effort import effort
from bench.interleave import in_turns
from bench.load import Comparison, Ends, Load, compile_load, summarize
from bench.wire import WAN, Line, Wire
from lab.host import Host

ROUNDS, MILLISECONDS = effort((5, 4000), (1, 1000))
LOSS_PERCENTS = 0, 0.1, 1


def across_wan(
    host: Host, paths: Mapping[str, Ends], congestion_controls: Sequence[str]
) -> dict[str, Comparison]:
    """By loss in percent. The measures are the congestion controls, and round trips without loss.

    The wire is put between ``host`` and the switch.
    """
    wire = Wire(host)
    for ends in paths.values():
        prepare_client(ends)
    load = Load(compile_load(host.directory), ROUNDS, MILLISECONDS, paths, real_time=False)
    trips = {path: partial(load.rate, path, "round_trips", milliseconds=500) for path in paths}
    rates = in_turns(trips, ROUNDS)
    found = {"0": {"round_trips": summarize(rates["tulle"], rates["rival"])}}
    for loss in LOSS_PERCENTS:
        for algorithm in congestion_controls:
            comparison = _compare(load, wire, WAN._replace(loss_percent=loss), algorithm)
            found.setdefault(str(loss), {})[algorithm] = comparison
    return found


def prepare_client(ends: Ends) -> None:
    """No turn inherits TCP metrics from the one before, or has megabytes left to send at its end."""
    ends.client.run("sysctl", "-qw", "net.ipv4.tcp_no_metrics_save=1", "net.ipv4.tcp_notsent_lowat=131072")


def _compare(load: Load, wire: Wire, line: Line, congestion_control: str) -> dict[str, float]:
    """Both turns of a round lose the same packets. Otherwise chance would decide the ratio."""
    seeds = {path: iter(range(1, ROUNDS + 1)) for path in ("tulle", "rival")}

    def upload(path: str) -> float:
        wire.set(line, next(seeds[path]))
        return load.rate(path, "upload", congestion_control)

    rates = in_turns({path: partial(upload, path) for path in seeds}, ROUNDS)
    return summarize(rates["tulle"], rates["rival"])
