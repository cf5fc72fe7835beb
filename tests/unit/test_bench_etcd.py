"""The benchmark against etcd checks its results, so a broken cluster cannot look fast."""

from pathlib import Path
from types import ModuleType
from typing import Any

import pytest

ROOT = Path(__file__).parents[2]


class Host:
    """One on which everything is done right here."""

    def __init__(self, short: str) -> None:
        self.short = short

    def inside(self, work: Any) -> Any:
        return work()


class Memory:
    """A correct cluster: all its agents share what they know."""

    def __init__(self) -> None:
        self.names: dict[str, str] = {}
        self.given = 0

    def allocate(self, ident: str) -> str:
        self.given += 1
        return f"10.0.0.{self.given}"

    def release(self, ident: str) -> None:
        pass

    def register(self, ident: str, name: str, address: str) -> None:
        self.names[name] = address

    def resolve(self, name: str) -> str | None:
        return self.names.get(name)


class SameAddress(Memory):
    def allocate(self, ident: str) -> str:
        return "10.0.0.1"


class Nameless(Memory):
    def resolve(self, name: str) -> str | None:
        return None


class WrongNames(Memory):
    def resolve(self, name: str) -> str | None:
        return "10.9.9.9"


@pytest.fixture
def network(monkeypatch: pytest.MonkeyPatch) -> ModuleType:
    monkeypatch.syspath_prepend(str(ROOT))
    from bench.etcd_partitions import network

    monkeypatch.setattr(network, "TIMEOUT", 60)
    return network


def tried(network: ModuleType, memory: Memory) -> dict[str, list[bool]]:
    times = network.Network(lambda host: memory).work(Host("h1"), Host("h2"), 3)
    return {what: [seconds is not None for seconds in all_] for what, all_ in times.of.items()}


def test_all_operations_of_a_correct_cluster_succeed(network: ModuleType) -> None:
    done = [True] * 3
    expected = {"allocate": done, "register": done, "resolve": done, "release": done[1:]}
    assert tried(network, Memory()) == expected


def test_an_unknown_name_is_a_failure(network: ModuleType, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(network, "TIMEOUT", 0.05)
    assert tried(network, Nameless())["resolve"] == [False] * 3


def test_a_wrong_address_of_a_name_ends_the_bench(network: ModuleType) -> None:
    with pytest.raises(ValueError, match=r"h1-0 resolved to 10\.9\.9\.9, not 10\.0\.0\.1"):
        tried(network, WrongNames())


def test_a_duplicate_address_ends_the_bench(network: ModuleType) -> None:
    with pytest.raises(AssertionError, match="was given to h1-1 while h1-0 had it"):
        tried(network, SameAddress())
