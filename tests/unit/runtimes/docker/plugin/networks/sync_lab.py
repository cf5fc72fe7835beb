"""A fake engine, and a daemon that keeps its copies of isolated networks."""

import json
import time
from ipaddress import IPv4Network
from types import SimpleNamespace
from typing import Any, cast
from unittest.mock import AsyncMock, Mock

import pytest
from announcements import describe

from tulle.core.containers.inventory import Runtime
from tulle.core.networks.creation_lock import CreationLock
from tulle.core.networks.isolated import IsolatedNetworks
from tulle.core.networks.local_needs import LocalNeeds
from tulle.core.networks.unseen_removals import UnseenRemovals
from tulle.host.concurrency import grace_period
from tulle.instant import Instant
from tulle.mesh.peername import PeerName
from tulle.networks.channel import NetworkChannel
from tulle.networks.host_advertisements import Fact, has_containers_on, has_legacy_names
from tulle.networks.network import Network
from tulle.problems import Problem
from tulle.runtimes.docker.client import DockerClient, EngineRefused
from tulle.runtimes.docker.plugin.networks import network_lifecycle, network_status, pruned_copies
from tulle.runtimes.docker.plugin.networks.isolated_network_sync import IsolatedNetworkSync
from tulle.runtimes.docker.plugin.networks.network_reconciler import NetworkReconciler
from tulle.runtimes.docker.plugin.networks.network_records import NetworkRecord, NetworkRecords

from ..conftest import WHOLE, Records

NOW = Instant(1000.0, 1_700_000_000.0)
TWO = PeerName(2)


class Here:
    """The daemon's side of networks."""

    ipv6_by_default = True
    own_name = "02:00:00:00:00:01"
    bring_back = IsolatedNetworks.bring_back

    def __init__(self) -> None:
        self.channel = NetworkChannel(PeerName(1))
        self.in_use: set[str] = set()
        self.reusable: set[IPv4Network] = set()
        self.allow_reuse, self.end_reuse = self.reusable.add, self.reusable.discard
        self.creation_lock = Mock(CreationLock)
        self.unseen_removals = UnseenRemovals(PeerName(1), self.channel, list, Mock(), (), Mock())
        self.is_ephemeral = False
        self.is_cut_off = Mock(return_value=False)

    def would_be_transient(self, wanted: Network) -> bool:
        return self.is_ephemeral

    def create(self, wanted: Network) -> Network:
        return self.channel.create(wanted, NOW)

    def remove(self, network: Network, pruned: bool = False) -> None:
        self.channel.remove(network, NOW, pruned)

    def advertise_legacy_names(self, idents: set[str]) -> None:
        self.channel.advertise("legacy names", None, map(has_legacy_names, idents))

    def advertise_needed(self, source: str, idents: set[str]) -> None:
        self.channel.advertise(source, None, map(has_containers_on, idents))

    def restore(self, ident: str) -> None:
        self.channel.restore(ident)

    def behind_copy(self, ident: str) -> Network:
        return self.channel.live[ident]

    def all(self) -> list[Network]:
        return list(self.channel.live.values())

    def used(self, ident: str) -> bool:
        return ident in self.in_use


class FakeEngine(DockerClient):
    """Tells our driver of what happens, as Docker does; ``busy``: removals that it refuses.

    ``pruning``: a prune command runs. ``stopped``: the networks of stopped containers. ``created``: the
    network names of containers that have never started. ``labels`` and ``network_mode``: of all containers.
    ``is_full``: it cannot store a new network, and undoes the creation.
    """

    def __init__(self) -> None:
        super().__init__()
        self.there: dict[str, dict[str, Any]] = {}
        self.has_unique_names = False
        self.store, self.disconnect = Records(), AsyncMock()
        self.busy = 0
        self.refusal = "has active endpoints", 403
        self.pruning = False
        self.is_leaving = False
        self.is_full = False
        self.stopped: list[str] = []
        self.created: list[str] = []
        self.labels: dict[str, str] = {}
        self.network_mode = ""
        self.settings: dict[str, object] = {}
        self.address_pools: list[dict[str, object]] | None = None
        self.known: NetworkRecords
        self.ours: IsolatedNetworkSync
        self.reconciler: NetworkReconciler

    async def synchronize(self) -> bool:
        """One pass. Returns whether another is due."""
        return await self.reconciler.reconcile(None) is not None

    def problems(self) -> list[Problem]:
        return self.ours.problems() + self.reconciler.status.problems()

    def make_by_api(self, name: str, subnet: str) -> str:
        """As docker-py does, whose networks keep their ID."""
        ident = self.make(name, subnet)
        self.there[ident]["IPAM"]["Options"] = None
        return ident

    def make(self, name: str, subnet: str, **more: Any) -> str:
        """As the command line does."""
        ident = f"{len(self.there)}{name}"
        config = {"Subnet": subnet, "Gateway": str(IPv4Network(subnet)[1])}  # as if Docker had chosen it
        here = {"IPAM": {"Driver": "default", "Config": [config], "Options": {}}, **more}
        self.there[ident] = {"Id": ident, "Name": name, "Driver": "tulle", **here}
        own_ipam = here["IPAM"]["Driver"] == "tulle"
        record = NetworkRecord(
            ident,
            subnet,
            internal=more.get("Internal", False),
            own_ipam=own_ipam,
            eth_names=True,
            isolated=None if own_ipam else "",
        )
        self.known.add(self.ours.link_created(record))
        return ident

    async def request(self, method: str, path: str, body: Any = None, query: Any = None, **_: Any) -> bytes:
        ident = path.rpartition("/")[2]
        if ident == "prune":
            raise EngineRefused("", 409 if self.pruning else 400)
        if path == "/info":
            return json.dumps({"DefaultAddressPools": self.address_pools, **self.settings}).encode()
        if path == "/containers/json":
            places = [("exited", {one[1:]: {"NetworkID": one}}) for one in self.stopped]
            places += [("created", {name: {}}) for name in self.created]
            wanted = set(json.loads(query.get("filters", "{}")).get("network", ()))
            common = {"Labels": self.labels, "HostConfig": {"NetworkMode": self.network_mode}}
            summaries = [
                {**common, "Id": f"c{number}", "State": state, "NetworkSettings": {"Networks": networks}}
                for number, (state, networks) in enumerate(places)
                if not wanted or any({name, *place.values()} & wanted for name, place in networks.items())
            ]
            return json.dumps(summaries).encode()
        if self.has_unique_names:
            ids_by_name = {network["Name"]: network["Id"] for network in self.there.values()}
            if method == "POST" and body["Name"] in ids_by_name:
                raise EngineRefused("already exists", 409)
            ident = ids_by_name.get(ident, ident)
        if method == "POST":
            more = {key: body[key] for key in ("IPAM", "EnableIPv6", "Attachable")}
            created = self.make(body["Name"], body["IPAM"]["Config"][0]["Subnet"], **more)
            if self.is_full:
                await self.request("DELETE", f"/networks/{created}")
                raise EngineRefused("no space left on device", 500)
            return created.encode()
        if ident == "networks":
            return json.dumps(list(self.there.values())).encode()
        if method == "GET" and ident not in self.there:
            raise EngineRefused("not found", 404)
        if method == "GET":
            return json.dumps(self.there[ident]).encode()
        if self.busy:
            self.busy -= 1
            raise EngineRefused(*self.refusal)
        await self.ours.removed(self.known.get(ident))
        self.known.remove(ident)
        del self.there[ident]
        return b""


def new_engine() -> FakeEngine:
    return start_daemon(FakeEngine(), Here())


def start_daemon(made: FakeEngine, here: Any) -> FakeEngine:
    made.known = NetworkRecords(cast(Any, made.store), made.store.kept.values(), WHOLE)
    ipam = cast(Any, SimpleNamespace(creating=None, covers=WHOLE.supernet_of))
    needs = LocalNeeds(here, Runtime.DOCKER, (), lambda record: None)
    made.ours = IsolatedNetworkSync(
        cast(Any, made), here, made.known, ipam, "tulle", needs, lambda: made.is_leaving, made.disconnect
    )
    made.reconciler = NetworkReconciler(
        made, made.known, "tulle", lambda listed: listed.as_network("tulle", 1376, True), made.ours
    )
    return made


def preferred(own: Network) -> Network:
    """A network of the same name, made on another host, that all hosts prefer."""
    others = (Network(name=own.name, subnet=own.subnet, engine=f"host {number}") for number in range(99))
    return next(other for other in others if other.id < own.id)


PROJECT = {"com.docker.compose.project": "shop", "com.docker.compose.config-hash": "first"}


def use_elsewhere(engine: FakeEngine, *networks: Network) -> None:
    """Let another host have running containers on exactly these networks."""
    hosts, other = engine.ours.networks.channel.hosts, NetworkChannel(TWO)
    hosts.known_peers({TWO})
    describe(other, networks, [])
    for payload in other.hosts.encode_all("weave", NOW):
        hosts.merge("weave", payload, TWO, False, NOW)


def tell_from_elsewhere(engine: FakeEngine, *facts: Fact) -> None:
    """Replace the notes of another host."""
    hosts, other = engine.ours.networks.channel.hosts, NetworkChannel(TWO)
    hosts.peers_gone([TWO])
    hosts.known_peers({TWO})
    other.advertise("containers", None, facts)
    for payload in other.hosts.encode_all("weave", NOW):
        hosts.merge("weave", payload, TWO, False, NOW)


def let_time_pass(monkeypatch: pytest.MonkeyPatch) -> None:
    for module in (grace_period, network_lifecycle, network_status, pruned_copies):
        monkeypatch.setattr(module, "time", SimpleNamespace(monotonic=lambda: time.monotonic() + 3600))


def subnets(engine: FakeEngine) -> dict[str, str]:
    return {one["Name"]: one["IPAM"]["Config"][0]["Subnet"] for one in engine.there.values()}
