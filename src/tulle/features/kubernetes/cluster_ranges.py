"""Reads a Kubernetes cluster's address ranges for pods and Services, and chooses tulle's range and IP
families from them.

Kubernetes has no object with the pod range, so several sources are read. kube-proxy's configuration matters
most. kube-proxy masquerades connections to Services that come from outside its pod range
(``NewDetectLocalByCIDR`` in Kubernetes' pkg/proxy/util). If tulle's pods were outside that range, network
policies would not see the real addresses of a Service's clients.
"""

import asyncio
import logging
import os
import re
from collections.abc import Iterable, Sequence
from contextlib import suppress
from ipaddress import IPv4Network, IPv6Network, ip_network

import msgspec

from tulle.config import flag_values
from tulle.config.options import DEFAULT_RANGE, DUAL_STACK, IPV4
from tulle.errors import UserError
from tulle.features.kubernetes.client import NOT_FOUND, ApiError, Client
from tulle.host.firewall.kubernetes import pods_iptables
from tulle.networks.ipv6 import PREFIX
from tulle.problems import Code, Problem
from tulle.resources.kubernetes import KeyValues, Node, PodCommands, ServiceCidr

log = logging.getLogger(__name__)

Network = IPv4Network | IPv6Network

_CONFIG_MAPS = "/api/v1/namespaces/kube-system/configmaps"
_SYSTEM_PODS = "/api/v1/namespaces/kube-system/pods"
_SERVICE_CIDRS = "/apis/networking.k8s.io/v1/servicecidrs"
_USUAL_PREFIX = 16
"""The assumed prefix length of a range of which only some addresses are known."""
_IPV6_CLUSTER_RANGE = PREFIX.supernet(new_prefix=56)
"""The IPv6 ``clusterCIDR`` to recommend. It is larger than tulle's prefix, because kube-controller-manager
often gets the same setting, and exits if it has no room for a /64 per Node."""
_FALLBACKS = (DEFAULT_RANGE, IPv4Network("10.244.0.0/16"), IPv4Network("172.20.0.0/16"))
"""A cluster without a usable pod range gets the first of these that does not overlap its Services."""


class ClusterRanges(msgspec.Struct, frozen=True, kw_only=True):
    """The ranges that were found, by their source."""

    of_proxy: tuple[Network, ...] | None = None
    """kube-proxy's pod ranges. None: they are unknown. Empty: it is known that kube-proxy uses none."""
    of_kubeadm: tuple[Network, ...] = ()  # the pod ranges given to kubeadm
    of_nodes: tuple[Network, ...] = ()  # the ``podCIDRs`` of all Nodes
    services: tuple[Network, ...] = ()
    api_server: tuple[Network, ...] = ()  # where pods reach the API server, normally its ClusterIP

    @property
    def families(self) -> str:
        """Dual-stack if the cluster has any IPv6 range, otherwise IPv4. Pods always have IPv4, because tulle
        derives their IPv6 addresses from it.
        """
        known = (*(self.of_proxy or ()), *self.of_kubeadm, *self.of_nodes, *self.services, *self.api_server)
        return DUAL_STACK if any(network.version == 6 for network in known) else IPV4

    @property
    def is_guessed(self) -> bool:
        """Whether the pod range can only be guessed from the ``podCIDRs`` of the Nodes."""
        return self.of_proxy is None and not self.of_kubeadm and bool(self.of_nodes)

    def best_range(self) -> IPv4Network:
        """The range for a new installation: the cluster's own pod range if it is usable, else a fallback."""
        candidates = [*_ipv4(self.of_proxy or ()), *_ipv4(self.of_kubeadm), *self._around_pod_cidrs()]
        for candidate in candidates:
            if _is_valid(candidate) and not self.services_in(candidate):
                return candidate
        # The API server's ClusterIP is in the Service range, which may not be known otherwise.
        near_api = [address.supernet(new_prefix=_USUAL_PREFIX) for address in _ipv4(self.api_server)]
        avoided = [*_ipv4(self.services), *near_api]
        usable = (fallback for fallback in _FALLBACKS if not any(map(fallback.overlaps, avoided)))
        return next(usable, DEFAULT_RANGE)

    def services_in(self, pods: IPv4Network) -> str:
        """The Service addresses that overlap this range; "" if there are none."""
        overlapping = next(filter(pods.overlaps, _ipv4((*self.services, *self.api_server))), None)
        return str(overlapping or "").removesuffix("/32")

    def problems(self, pods: IPv4Network, has_ipv6: bool) -> list[Problem]:
        """Why tulle's range, ``pods``, does not fit this cluster."""
        better, found = self.best_range(), []
        if services := self.services_in(pods):
            found.append(
                Problem(
                    Code.KUBE_POD_RANGE,
                    f"the pod range {pods} overlaps the Services ({services}), which pods cannot reach",
                    how_to_change(better),
                )
            )
        elif expected := self._conflicting_range(pods):
            change = "" if better == pods else f", or {how_to_change(better)}"
            found.append(
                Problem(
                    Code.KUBE_POD_RANGE,
                    f"the pod range is {pods}, but the cluster's is {expected}, so Services hide the"
                    " addresses of clients from policies",
                    f"set kube-proxy's clusterCIDR to {pods} and restart it{change}",
                )
            )
        ipv6 = [network for network in self.of_proxy or () if isinstance(network, IPv6Network)]
        if has_ipv6 and ipv6 and not any(map(PREFIX.subnet_of, ipv6)):
            found.append(
                Problem(
                    Code.KUBE_POD_RANGE,
                    f"pods have IPv6 addresses in {PREFIX}, not in {ipv6[0]}, so Services hide the addresses"
                    " of clients from policies",
                    f"set kube-proxy's clusterCIDR to {pods},{_IPV6_CLUSTER_RANGE} and restart it (k3s:"
                    " --kube-proxy-arg=cluster-cidr=... on each node)",
                )
            )
        return found

    def _conflicting_range(self, pods: IPv4Network) -> IPv4Network | None:
        """The range in which kube-proxy expects pods; None if it is unknown or agrees with ``pods``.

        kube-proxy's own range must contain ``pods``. A range from another source only has to overlap it.
        """
        if self.of_proxy is not None:
            return next((other for other in _ipv4(self.of_proxy) if not pods.subnet_of(other)), None)
        guessed = _ipv4(self.of_kubeadm) or self._around_pod_cidrs()
        return guessed[0] if guessed and not pods.overlaps(guessed[0]) else None

    def _around_pod_cidrs(self) -> list[IPv4Network]:
        """The ranges that contain the ``podCIDRs`` of all Nodes, from the usual size to the smallest.

        For 10.42.0.0/24 and 10.42.1.0/24, these are 10.42.0.0/16, /17, and so on to /23.
        """
        parts = _ipv4(self.of_nodes)
        if not parts:
            return []
        smallest = parts[0]
        while not all(part.subnet_of(smallest) for part in parts):
            smallest = smallest.supernet()
        lengths = range(min(_USUAL_PREFIX, smallest.prefixlen), smallest.prefixlen + 1)
        return [smallest.supernet(new_prefix=length) for length in lengths]


def how_to_change(new: IPv4Network) -> str:
    return f'change the range to {new}, as "Changing the pod range" in the manual describes'


async def read(client: Client, nodes: Iterable[Node], own_name: str) -> ClusterRanges:
    """Read the ranges from the configurations of kube-proxy and kubeadm, the Nodes and the API.
    Raises ApiError."""
    proxy = await client.get(f"{_CONFIG_MAPS}/kube-proxy", KeyValues)
    kubeadm = await client.get(f"{_CONFIG_MAPS}/kubeadm-config", KeyValues)
    if proxy is None:
        of_proxy = await _of_running_proxy(client, own_name)
    else:
        # In other modes, kube-proxy does not recognize pods by ``clusterCIDR``.
        detects_by_range = _setting(proxy, "detectLocalMode") in ([], ["ClusterCIDR"])
        of_proxy = _networks(_setting(proxy, "clusterCIDR") if detects_by_range else ())
    return ClusterRanges(
        of_proxy=of_proxy,
        of_kubeadm=_networks(_setting(kubeadm, "podSubnet")),
        of_nodes=_networks(part for node in nodes for part in node.spec.pod_cidrs),
        services=_networks([*await _service_cidrs(client), *_setting(kubeadm, "serviceSubnet")]),
        api_server=_networks([os.environ.get("KUBERNETES_SERVICE_HOST", "")]),
    )


async def _of_running_proxy(client: Client, node: str) -> tuple[Network, ...] | None:
    """The pod ranges of a kube-proxy that has no ConfigMap; None if they are not found.

    RKE2 runs kube-proxy as a static pod, whose command line has the ranges. In k3s and MicroK8s, they can
    only be read from kube-proxy's firewall rules.
    """
    query = {"fieldSelector": f"metadata.name=kube-proxy-{node}"}
    pods = [pod async for page, _ in client.pages(_SYSTEM_PODS, PodCommands, query) for pod in page]
    words = [
        word
        for pod in pods
        for container in pod.spec.containers
        for word in container.command + container.args
    ]
    flags = dict(re.findall(r"--(cluster-cidr|detect-local-mode)[= ](\S+)", " ".join(words)))
    if "cluster-cidr" in flags and flags.get("detect-local-mode", "ClusterCIDR") == "ClusterCIDR":
        return _networks(flags["cluster-cidr"].split(","))
    try:
        return await asyncio.to_thread(pods_iptables.kube_proxy_ranges)
    except OSError as error:
        log.warning("the rules of kube-proxy cannot be read: %s", error)
        return None


async def _service_cidrs(client: Client) -> list[str]:
    try:
        listed = [found async for page, _ in client.pages(_SERVICE_CIDRS, ServiceCidr, {}) for found in page]
    except ApiError as error:
        if error.code != NOT_FOUND:
            raise
        return []  # before Kubernetes 1.33
    return [cidr for found in listed for cidr in found.spec.cidrs]


def _setting(config_map: KeyValues | None, name: str) -> list[str]:
    """The comma-separated items of a setting in the YAML or JSON files of a ConfigMap."""
    files = "\n".join(config_map.data.values()) if config_map is not None else ""
    # Matches `name: a,b` and `"name": "a,b"`, except in a comment.
    found = re.search(rf"""^[^#\n]*\b{name}"?:[ \t]*["']?([\w.:/, ]*)""", files, re.MULTILINE)
    return found[1].replace(",", " ").split() if found else []


def _networks(texts: Iterable[str]) -> tuple[Network, ...]:
    networks = []
    for text in texts:
        with suppress(ValueError):  # a host name or null says nothing about the ranges
            networks.append(ip_network(text, strict=False))
    return tuple(networks)


def _ipv4(networks: Sequence[Network]) -> list[IPv4Network]:
    return [network for network in networks if isinstance(network, IPv4Network)]


def _is_valid(network: IPv4Network) -> bool:
    try:
        flag_values.allocation_range(str(network))
    except UserError:
        return False
    return True
