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
        pieces = self._cluster.twin.pieces | (
            {"default-binding"} if self._cluster.has_port_networks else set()
        )
        yield from (
            (2, f"add {piece}") for piece in PIECES if piece in self._features and piece not in pieces
        )
        yield (2, "flush-conntrack") if "flush-conntrack" in self._features else (0.1, "sleep 1")
        if "swarm" in pieces:
            yield 2, "remove swarm"

    def _active_containers(self) -> Weighted:
        """Mostly on tulle networks. Elsewhere they are only bystanders."""
        if HOST in self._cluster.without_daemon:
            return
        twin = self._cluster.twin
        networks = [name for name in active.NETWORKS if name not in OVERLAYS or "swarm" in twin.pieces]
        networks += [active.ISOLATED_NETWORK] * 3
        residents = twin.residents()
        for name in active.NAMES:
            options = [word for word in ("ports", "files") if word in self._features and self._chance(0.7)]
            start = " ".join(("active", name, "start", self._pick(networks), *options))
            yield (2 if name in residents else 15), start
            if resident := residents.get(name):
                share = 1 if active.is_on_tulle(resident) else 0.3
                for change in active.CHANGES:
                    yield share * (4 if change == "default-route" else 1.5), f"active {name} {change}"
                others = [network for network in networks if network not in resident.networks]
                yield 4, f"active {name} move {self._pick(others)}"
                yield share, f"active {name} restart"
