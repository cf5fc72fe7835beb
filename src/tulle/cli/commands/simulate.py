"""The command ``simulate``, which runs a cluster with injected faults in one process, without a daemon."""

import re
from pathlib import Path
from typing import TYPE_CHECKING

import click

from tulle.errors import UserError

if TYPE_CHECKING:
    from tulle.sim.custom_cluster import CustomCluster

_RATE = re.compile(r"(\d+(?:\.\d+)?)(?:/(s|min|h))?\Z", re.ASCII)
_PER_MINUTE = {"s": 60.0, "min": 1.0, "h": 1 / 60, None: 1.0}
_SHARE = re.compile(r"(\d+(?:\.\d+)?)(%?)\Z", re.ASCII)
MAX_PEERS = 1000


class Rate(click.ParamType[float]):
    """A rate: ``5/min``, ``1/s``, ``30/h``."""

    name = "RATE"

    def convert(self, value: object, param: click.Parameter | None, ctx: click.Context | None) -> float:
        """Convert to a number per minute."""
        match = _RATE.match(str(value))
        if match is None:
            self.fail(f"{value!r} is not a rate; write it like 5/min, 1/s or 30/h", param, ctx)
        return float(match[1]) * _PER_MINUTE[match[2]]


class Share(click.ParamType[float]):
    """A share: ``40%`` or ``0.4``."""

    name = "SHARE"

    def convert(self, value: object, param: click.Parameter | None, ctx: click.Context | None) -> float:
        """Convert to a number from 0 to 1."""
        match = _SHARE.match(str(value))
        share = float(match[1]) / (100 if match[2] else 1) if match else None
        if share is None or share > 1:
            self.fail(f"{value!r} is not a share; write it like 40% or 0.4", param, ctx)
        return share


@click.command()
@click.option("--list", "only_list", is_flag=True, help="List the scenarios.")
@click.option("--all", "everything", is_flag=True, help="Run all scenarios.")
@click.option("--seed", type=click.IntRange(0), default=0, metavar="N", help="First seed.  [default: 0]")
@click.option(
    "--seeds", type=click.IntRange(1), default=1, metavar="N", help="Number of seeds.  [default: 1]"
)
@click.option("--peers", type=click.IntRange(1, MAX_PEERS), metavar="N", help="Number of hosts.")
@click.option(
    "--churn", type=Rate(), metavar="RATE", help="Rate at which daemons are killed and restarted, like 5/min."
)
@click.option(
    "--launches", type=Rate(), metavar="RATE", help="Rate at which containers start.  [default: 60/min]"
)
@click.option(
    "--partition",
    type=Share(),
    metavar="SHARE",
    help="Share of hosts that is disconnected during the middle third of the time, like 40%.",
)
@click.option(
    "--minutes",
    type=click.FloatRange(0.1, 1440),
    metavar="N",
    help="Virtual time.  [default: 3, or 1 for more than 100 hosts]",
)
@click.option(
    "--links",
    type=click.IntRange(0),
    metavar="N",
    help="Number of hosts to which each one connects; 0: all.  [default: all, or 4 for more than 25 hosts]",
)
@click.option("--report", type=click.Path(dir_okay=False), metavar="FILE", help="Write an HTML report.")
@click.argument("scenarios", nargs=-1, metavar="[SCENARIO...]")
def simulate(
    only_list: bool,
    everything: bool,
    seed: int,
    seeds: int,
    peers: int | None,
    churn: float | None,
    launches: float | None,
    partition: float | None,
    minutes: float | None,
    links: int | None,
    report: str | None,
    scenarios: tuple[str, ...],
) -> None:
    """Simulate a cluster in one process, with virtual time and injected faults. This needs no daemon.

    A SCENARIO is a name that --list prints, or a Python file with your own scenarios. --peers runs a cluster
    of that size instead. The same scenario and seed always give the same result. If a check fails, the
    command prints the shortest failing sequence of events that it found, and the state of every daemon.
    """
    from tulle.cli.commands import simulation_run

    if only_list:
        simulation_run.list_scenarios()
        return
    settings = {
        "churn": churn,
        "launches": launches,
        "partition": partition,
        "minutes": minutes,
        "links": links,
    }
    given = {name: value for name, value in settings.items() if value is not None}
    if peers is None and given:
        raise click.UsageError(f"--{min(given)} needs --peers")
    if peers is not None and seeds > 1:
        raise click.UsageError("--seeds is for scenarios; with --peers, give another --seed for another run")
    if peers is not None and partition and round(peers * partition) in (0, peers):
        raise click.UsageError(f"--partition: that share of {peers} hosts leaves all of them on one side")
    if [peers is not None, bool(scenarios), everything].count(True) != 1:
        raise click.UsageError("give either scenarios (see --list), or --all, or --peers")
    path = _writable(report)
    if peers is not None:
        good = simulation_run.run_cluster(_custom_cluster(peers, given), seed, path)
    else:
        good = simulation_run.run_scenarios(scenarios, range(seed, seed + seeds), path)
    if not good:
        raise UserError("the simulation failed, see above")


def _custom_cluster(peers: int, given: dict[str, float]) -> CustomCluster:
    from tulle.sim.custom_cluster import CustomCluster

    links = given.pop("links", None)
    return CustomCluster(peers=peers, links=None if links is None else int(links), **given)


def _writable(report: str | None) -> Path | None:
    if report is None:
        return None
    path = Path(report)
    if not path.absolute().parent.is_dir():
        raise UserError(f"cannot write {report}: there is no such directory")
    return path
