"""Which range and families a new installation takes, and when a range does not fit."""

import asyncio
from ipaddress import IPv4Network
from typing import Any

import pytest

from features.kubernetes.fake_api import FakeApi
from testlib.problem_codes import provoked_alone
from tulle.features.kubernetes import cluster_ranges
from tulle.features.kubernetes.cluster_ranges import ClusterRanges
from tulle.host.firewall.kubernetes import pods_iptables
from tulle.problems import Code
from tulle.resources.kubernetes import Node, NodeSpec, ServiceCidr, ServiceCidrSpec

DEFAULT = IPv4Network("10.32.0.0/12")


def cluster(
    proxy: str | None = None, kubeadm: str = "", parts: str = "", services: str = "", host: str = "10.96.0.1"
) -> ClusterRanges:
    api: Any = FakeApi()
    api.put_config_map("kubeadm-config", {"ClusterConfiguration": f"networking:\n  {kubeadm}\n"})
    if proxy is not None:
        api.put_config_map("kube-proxy", {"config.conf": f"{proxy}\nconfigSyncPeriod: 0s\n"})
    spec = ServiceCidrSpec(tuple(services.split()))
    api.put("/apis/networking.k8s.io/v1/servicecidrs", ServiceCidr(spec=spec))
    nodes = [Node(spec=NodeSpec((part,))) for part in parts.split()]
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(pods_iptables, "kube_proxy_ranges", lambda: None)
        patch.setenv("KUBERNETES_SERVICE_HOST", host)
        return asyncio.run(cluster_ranges.read(api, nodes, "n1"))


@pytest.mark.parametrize(
    ("settings", "expected", "families"),
    [
        ({}, "10.32.0.0/12", "ipv4"),
        ({"proxy": 'clusterCIDR: ""', "host": "api.example.com"}, "10.32.0.0/12", "ipv4"),
        ({"proxy": "# clusterCIDR: 10.1.0.0/16\nclusterCIDR: 10.244.0.0/16"}, "10.244.0.0/16", "ipv4"),
        ({"proxy": '{"clusterCIDR": "fd74::/16,10.200.0.0/14"}'}, "10.200.0.0/14", "ipv4,ipv6"),
        ({"proxy": "clusterCIDR:", "kubeadm": "podSubnet: 192.168.0.0/16"}, "192.168.0.0/16", "ipv4"),
        ({"parts": "10.42.0.0/24 10.42.1.0/24", "host": "10.43.0.1"}, "10.42.0.0/16", "ipv4"),
        ({"parts": "10.42.0.0/24", "services": "10.42.128.0/17"}, "10.42.0.0/17", "ipv4"),
        ({"parts": "10.4.0.0/24 10.6.1.0/24"}, "10.4.0.0/14", "ipv4"),
        ({"host": "10.43.0.1"}, "10.244.0.0/16", "ipv4"),
        ({"kubeadm": "serviceSubnet: 10.0.0.0/8,fd96::/112"}, "172.20.0.0/16", "ipv4,ipv6"),
    ],
)
def test_a_new_installation_fits_its_cluster(settings: dict[str, str], expected: str, families: str) -> None:
    found = cluster(**settings)
    assert (str(found.best_range()), found.families) == (expected, families)
    assert found.problems(found.best_range(), families != "ipv4") == []


@pytest.mark.parametrize(
    ("settings", "problem"),
    [
        ({"services": "10.43.0.0/16", "parts": "10.42.0.0/24"}, "(10.43.0.0/16), which pods cannot reach"),
        ({"host": "10.43.0.1"}, "change the range to 10.244.0.0/16"),
        ({"proxy": "clusterCIDR: 10.244.0.0/16"}, "clusterCIDR to 10.32.0.0/12 and restart it, or change"),
        ({"parts": "10.244.3.0/24"}, "the cluster's is 10.244.0.0/16"),
        ({"proxy": "clusterCIDR: 10.0.0.0/8,2001:db8::/56"}, "to 10.32.0.0/12,fd74:756c:6c65::/56"),
    ],
)
def test_a_range_that_does_not_fit_is_reported(settings: dict[str, str], problem: str) -> None:
    reported = provoked_alone(Code.KUBE_POD_RANGE, cluster(**settings).problems(DEFAULT, has_ipv6=True))
    assert problem in reported


@pytest.mark.parametrize(
    "proxy", ["clusterCIDR: 10.32.0.0/12", "clusterCIDR: 10.244.0.0/16\ndetectLocalMode: BridgeInterface"]
)
def test_a_corrected_kube_proxy_ends_the_problem(proxy: str) -> None:
    assert cluster(proxy, "podSubnet: 10.244.0.0/16", "10.244.0.0/24").problems(DEFAULT, has_ipv6=True) == []
