"""Mixes furniture and active containers into the usual steps."""

from collections.abc import Iterator

from stress.operations.furnished import active
from stress.operations.furnished.cluster import HOST, FurnishedCluster
from stress.operations.furnished.furniture import OVERLAYS, PIECES
from stress.operations.generator import Generator, Weighted


class FurnishedGenerator(Generator):
    variants = ("kernel-path", "always-ipv6")
    _cluster: FurnishedCluster

    def steps(self) -> Iterator[str]:
        """Each history omits half of the features, because one can hide the effect of another. For example, a
        swarm turns ``br_netfilter`` on."""
        self._features = [
            name for name in (*PIECES, "flush-conntrack", "ports", "files") if self._chance(0.5)
        ]
        early = [piece for piece in PIECES if piece in self._features and self._chance(0.5)]
        yield from (f"{HOST} add {piece}" for piece in self._rng.sample(early, len(early)))
        yield f"{HOST} daemon start"
        usual = super().steps()
        while True:
            if self._chance(0.4):
                yield next(usual)
            else:
                weights, commands = zip(*self._furniture(), *self._active_containers(), strict=True)
                yield f"{HOST} {self._rng.choices(commands, weights)[0]}"

    def _furniture(self) -> Weighted:
        pieces = self._cluster.twin.pieces
        yield from (
            (2, f"add {piece}") for piece in PIECES if piece in self._features and piece not in pieces
        )
        yield (2, "flush-conntrack") if "flush-conntrack" in self._features else (0.1, "sleep 1")
        if "swarm" in pieces:
            yield 2, "remove swarm"

    def _active_containers(self) -> Weighted:
        if HOST in self._cluster.without_daemon:
            return
        twin = self._cluster.twin
        networks = [
            network for network in active.NETWORKS if network not in OVERLAYS or "swarm" in twin.pieces
        ]
        residents = twin.residents()
        for name in active.NAMES:
            network = self._pick([*networks, active.ISOLATED_NETWORK])
            options = [
                option for option in ("ports", "files") if option in self._features and self._chance(0.7)
            ]
            yield (2 if name in residents else 15), " ".join(("active", name, "start", network, *options))
            if name in residents:
                yield from (
                    (4 if "route" in change else 1.5, f"active {name} {change}") for change in active.CHANGES
                )
                yield 4, f"active {name} move {self._pick(networks)}"
                yield 1, f"active {name} restart"
