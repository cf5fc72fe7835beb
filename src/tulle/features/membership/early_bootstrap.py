"""Starts the IPAM bootstrap as soon as a host with a join token has connected.

The bootstrap needs the vote of the inviting host, which may be down when the first container starts. Hosts
without a join token keep waiting for that container, because they may be only the first of many that start
concurrently.
"""

from tulle.config.options import LaunchOptions
from tulle.core.ipam.addresses import Addresses
from tulle.core.node.runner import NodeRunner
from tulle.node.node_events import HostsChanged


class EarlyBootstrap:
    def __init__(self, options: LaunchOptions, runner: NodeRunner, addresses: Addresses) -> None:
        self._runner, self._addresses = runner, addresses
        # Without peers, this host would vote alone, and its ring would conflict with the cluster's.
        self._is_pending = options.invitation is not None and bool(options.peers)

    def start(self) -> None:
        if self._is_pending and self._runner.node.ipam is not None:
            self._runner.subscribe(HostsChanged, lambda _: self._vote_if_connected())
            self._vote_if_connected()

    def _vote_if_connected(self) -> None:
        if self._is_pending and self._runner.node.hosts.others():
            self._is_pending = False
            self._runner.spawn(self._addresses.prime())
