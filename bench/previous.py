"""Hosts with the previous release. Ratios depend on the machine, so a regression shows only within a run."""

from e2e.releases import PREVIOUS_RELEASE, ReleasedHost, released_host, unpack_release
from lab.engines import Engine, EngineHost
from lab.lab import Lab


class _ReleasedEngineHost(ReleasedHost, EngineHost):
    pass


def previous_hosts(lab: Lab, count: int) -> list[ReleasedHost]:
    return [released_host(lab, PREVIOUS_RELEASE) for _ in range(count)]


def previous_engine(lab: Lab) -> Engine:
    """Neither its engine nor its daemon has started."""
    engine = Engine(lab, kind=_ReleasedEngineHost)
    unpack_release(engine.host, PREVIOUS_RELEASE)
    return engine


def previous_engines(lab: Lab, count: int) -> list[Engine]:
    """Like ``joined_engines``."""
    engines = [previous_engine(lab) for _ in range(count)]
    for engine in engines:
        engine.start()
    lab.form_cluster([engine.host for engine in engines])
    for engine in engines:
        engine.wait_network()
    return engines
