"""A host for the tests of features: a real ``Node``, ``NodeRunner`` and ``Core`` on a fake kernel."""

from collections.abc import Callable
from types import SimpleNamespace
from typing import cast

from core.fakes import FakeVeths
from core.node.runner_rig import FakeKernel
from node.world import Member, World

from testlib.stand_ins import UNUSED
from tulle import __version__
from tulle.config.options import LaunchOptions
from tulle.core.core import Core
from tulle.core.kernel import Kernel
from tulle.core.node.runner import NodeRunner, now
from tulle.datapath.tables import Tables
from tulle.host.containers.bridge import Bridge

PASSWORD = b"first"


class FakePath(FakeKernel):
    """The data path. It has no eBPF maps, but ``in_kernel`` is true unless a test changes it."""

    def __init__(self) -> None:
        super().__init__()
        self.tables, self.in_kernel, self.reason = Tables(), True, "a test has turned eBPF off"


class HostKernel(FakeKernel):
    """Adds what ``Core`` and the features read. A test that needs an ``UNUSED`` part replaces it."""

    def __init__(self) -> None:
        super().__init__()
        self.path, self.veths = FakePath(), FakeVeths()
        self.bridge = Bridge("tulle", 2, "02:00:00:00:00:02", adopted=False)
        self.route_sources: list[Callable[[], object]] = []
        self.routed = SimpleNamespace(add_source=self.route_sources.append)
        self.firewall = SimpleNamespace(set_attached=UNUSED)
        self.published = SimpleNamespace(source_routed=0)
        self.wireguard = None
        self.exposure = self.client_tunnels = UNUSED


class FeatureRig:
    """The host h1, with the peer ID 1, in an encrypted cluster. Pass ``core`` to the feature.

    Only ``runner.pump`` needs an event loop. ``world`` runs the other hosts, which have no features, so a
    test replaces ``core.rpc.call`` with their responses.
    """

    def __init__(self, options: LaunchOptions | None = None) -> None:
        self.world = World()
        self.world.now = now()
        self.member = self.world.add(1, password=PASSWORD)
        self.node, self.kernel = self.member.node, HostKernel()
        self.runner = NodeRunner(self.node, cast(Kernel, self.kernel))
        self.core = Core(options or LaunchOptions(), self.runner, cast(Kernel, self.kernel), UNUSED, ())

    def add_host(self, number: int, version: str = __version__) -> Member:
        """Connect another host, whose name is h2 for the peer ID 2."""
        other = self.world.add(number, password=PASSWORD, version=version)
        self.world.join(other, self.member)
        return other
