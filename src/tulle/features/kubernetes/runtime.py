"""Looks after a Kubernetes node's container runtime: keeps the CNI plugins installed, applies bandwidth
limits to new pods, and reports a runtime that does not call tulle.
"""

import asyncio
import time
from collections.abc import Callable, Iterable
from pathlib import Path

from tulle.api.unix_http import DEFAULT_SOCKET
from tulle.core.core import Core
from tulle.core.requests import Connect, ConnectRequest
from tulle.features.kubernetes import bandwidth, cni_files
from tulle.features.kubernetes.namespace_mount import NamespaceMount
from tulle.host.concurrency.checks import Check
from tulle.networks.endpoints import CNI, Endpoint
from tulle.problems import Code, Problem
from tulle.resources.kubernetes import Pod

_INTERVAL = 30.0


class Runtime:
    """Wraps the connecting of each pod, and checks the node's CNI plugins periodically.

    ``pods`` returns the pods of this node, as far as they are known.
    """

    def __init__(self, core: Core, pods: Callable[[], Iterable[Pod]]) -> None:
        self._core, self._pods = core, pods
        self._uncalled = cni_files.UncalledPlugin()  # notices a runtime that never calls the plugin
        self._namespaces = NamespaceMount()  # restarts the daemon if it cannot see new pods' namespaces
        self.check = Check("the CNI plugins of this node", self._reconcile, _INTERVAL)
        self._plugins: cni_files.NodePlugins | None = None
        if core.options.socket == DEFAULT_SOCKET:  # the plugin cannot reach a daemon at another socket
            cni_files.request_pins()  # the plugin mounts each pod's namespace where this daemon sees it
            self._plugins = cni_files.NodePlugins()

    async def connect(self, request: ConnectRequest, proceed: Connect) -> Endpoint:
        """Connect a pod by calling ``proceed``, and apply its bandwidth limits. Raises UserError."""
        self._uncalled.was_called = True
        self._namespaces.exit_if_hidden(Path(request.container.netns_path))
        endpoint = await proceed(request)
        await bandwidth.limit(self._core, request, endpoint)
        return endpoint

    def unavailable(self) -> str:
        """Why the runtime cannot call tulle; "" if no obstacle is known."""
        return self._plugins.obstacle() if self._plugins is not None else ""

    def problems(self, keeps_flannel: bool) -> list[Problem]:
        """Why the runtime does not call tulle, or does not pass it the bandwidth annotations.

        ``keeps_flannel``: the node still uses flannel during a migration, so no calls of tulle are expected.
        """
        if obstacle := self.unavailable():
            return [Problem(Code.KUBE_CNI_UNUSED, obstacle)]
        if keeps_flannel:
            return []
        unused = cni_files.problems() or self._uncalled.problems(time.monotonic())
        return unused + bandwidth.problems(self._pods())

    async def _reconcile(self) -> None:
        if self._plugins is not None:
            await asyncio.to_thread(self._plugins.install)
        self._uncalled.was_called |= any(
            endpoint.engine == CNI for endpoint in self._core.containers.endpoints
        )
        self._uncalled.observe(self._pods(), time.monotonic())
