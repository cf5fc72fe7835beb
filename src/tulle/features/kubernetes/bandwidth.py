"""Applies the bandwidth annotations of pods, which the runtime passes to the CNI plugin.

The ingress limit is a qdisc on the host-side veth: the node routes all unicast packets to a pod, so they pass
that qdisc. The egress limit is a qdisc on the pod's own interface, because eBPF takes packets from the
host-side veth before a qdisc could see them. For that reason, the standard CNI plugin ``bandwidth`` cannot
limit egress here.

If a user has chained that plugin anyway, tulle leaves the ingress limit to it. tulle then moves its eBPF
programs from tc filters to TCX, the kernel's newer hook. The filters need a clsact qdisc, which would block
the plugin's qdisc, and the pod would fail.
"""

import asyncio
import socket
from collections.abc import Iterable

from tulle.core.core import Core
from tulle.core.requests import ConnectRequest
from tulle.errors import UserError
from tulle.features.kubernetes import cni_files
from tulle.host.containers import netns_lookup
from tulle.host.fast_path import tcx
from tulle.host.netlink import qdiscs
from tulle.host.vxlan.device import KernelPath
from tulle.networks.endpoints import Endpoint
from tulle.problems import Code, Problem
from tulle.resources.kubernetes import Pod

_PLUGIN = "bandwidth"


async def limit(core: Core, request: ConnectRequest, endpoint: Endpoint) -> None:
    """Apply the limits of a pod that was just connected. Raises UserError."""

    def limit_egress() -> None:
        qdiscs.limit_rate(socket.if_nametoindex(endpoint.interface), request.egress_rate)

    path = core.kernel.path  # only a ``KernelPath`` has eBPF programs on the veths
    try:
        if request.egress_rate:
            await netns_lookup.run_inside(endpoint.container, limit_egress)
        if cni_files.active_chain().has(_PLUGIN):
            if isinstance(path, KernelPath) and tcx.is_available():
                await asyncio.to_thread(path.veth_programs.move_to_tcx, endpoint.index)
        elif request.ingress_rate:
            await asyncio.to_thread(qdiscs.limit_rate, endpoint.index, request.ingress_rate)
    except OSError as error:  # the runtime cleans up with DEL
        raise UserError(
            f"the bandwidth of {request.pod} cannot be limited ({error.strerror}); the kernel needs sch_tbf"
        ) from error


def problems(pods: Iterable[Pod]) -> list[Problem]:
    """Why the annotations of this node's pods have no effect."""
    chain, found = cni_files.active_chain(), []
    if chain.has(_PLUGIN) and not tcx.is_available():
        found.append(
            Problem(
                Code.KUBE_BANDWIDTH,
                f"pods with an egress limit fail, because the plugin {_PLUGIN} needs Linux 6.6 beside tulle",
                f"remove it from {chain.file}: tulle applies the bandwidth annotations itself",
            )
        )
    # The runtime passes the annotations only if all ``callers`` declare the capability. These are the CNI
    # configuration's entries for tulle itself, and for Multus if it calls tulle.
    lacking = [entry for entry in chain.callers if not cni_files.has_capability(entry, "bandwidth")]
    limited = next((pod for pod in pods if pod.has_bandwidth_limit), None) if lacking else None
    if limited is not None:
        found.append(
            Problem(
                Code.KUBE_BANDWIDTH,
                f"the bandwidth annotations of {limited.key} do not reach tulle",
                f'add "bandwidth": true to the capabilities of {lacking[0]["type"]} in {chain.file}, and'
                " recreate the pod",
            )
        )
    return found
