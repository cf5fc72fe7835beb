"""What depends on the kernel of the nodes. Without a real cluster, it also runs under other kernels."""

import contextlib
import json
from functools import partial

import pytest

from lab import Lab, Namespace, probe, wait_until
from lab.echo import TCP, UDP, ask, is_open, serve
from lab.small_api_server import ApiServer, start_nodes
from lab.wiretap import Wiretap
from tulle.host.fast_path import tcx
from tulle.host.wireguard.device import is_available

PORT, NODE_PORT, SERVICE = 8080, 30080, "10.96.0.20"


@pytest.mark.skipif(
    not is_available(), reason=f"{probe.KERNEL_LACKS}WireGuard: see scripts/test-kernels --pods"
)
def test_services_and_a_policy_through_wireguard(lab: Lab) -> None:
    """The Service has rules like kube-proxy's: DNAT, and for the NodePort also masquerading."""
    with ApiServer(lab) as api, contextlib.ExitStack() as cleanup:
        first, second = nodes = start_nodes(lab, api, 2)
        for node in nodes:
            wait_until(lambda node=node: "encrypted   wireguard" in node.view("connections"), 60, interval=1)
        (client, own), (denied, _), (web, backend) = (
            first.pod("client"),
            first.pod("denied"),
            second.pod("web"),
        )
        serve(cleanup, web, PORT)
        first.nft(f"""table ip services {{
            chain prerouting {{ type nat hook prerouting priority dstnat;
                ip daddr {SERVICE} meta l4proto {{ tcp, udp }} dnat to {backend}:{PORT};
                meta l4proto {{ tcp, udp }} th dport {NODE_PORT} mark set 0x4000 dnat to {backend}:{PORT};
            }}
            chain postrouting {{ type nat hook postrouting priority srcnat;
                meta mark & 0x4000 != 0 masquerade;
            }}
        }}""")
        first.run("modprobe", "br_netfilter", check=False)  # the next command fails if it is missing
        first.run("sysctl", "-qw", "net.bridge.bridge-nf-call-iptables=1")
        with Wiretap(first, "eth0") as wire, Wiretap(client, "eth0") as inside:
            for kind, size in ((TCP, 100_000), (UDP, 4000)):
                for address in (backend, SERVICE):
                    assert wait_until(partial(ask, client, address, PORT, kind, size)) == [web.name, own]
                for source in (client, api.host):
                    assert (
                        wait_until(partial(ask, source, first.address, NODE_PORT, kind, size))[0] == web.name
                    )
            greeting = f"{web.name} {own}".encode()
            wait_until(lambda: inside.heard(greeting))
            assert not wire.heard(greeting)

        wait_until(partial(is_open, denied, SERVICE, PORT))
        only_client = [{"from": [{"podSelector": {"matchLabels": {"name": "client"}}}]}]
        policy = {
            "podSelector": {"matchLabels": {"name": "web"}},
            "policyTypes": ["Ingress"],
            "ingress": only_client,
        }
        api.put(("networkpolicies", "default", "only-client"), spec=policy)
        wait_until(lambda: "only-client" in second.run("nft", "list", "table", "inet", "tulle-pods").stdout)
        wait_until(partial(is_open, client, SERVICE, PORT))
        assert not is_open(denied, SERVICE, PORT)
        assert "encrypted   wireguard" in first.view("connections")


def token_buckets(place: Namespace) -> dict[int, int]:
    """The bytes that have passed, by the rate in bytes per second."""
    qdiscs = json.loads(place.run("tc", "-json", "-statistics", "qdisc").stdout)
    return {qdisc["options"]["rate"]: qdisc["bytes"] for qdisc in qdiscs if qdisc["kind"] == "tbf"}


@pytest.mark.parametrize("is_chained", [False, True], ids=["alone", "with the plugin bandwidth"])
def test_bandwidth_limits_apply_in_both_directions(lab: Lab, is_chained: bool) -> None:
    if is_chained and not tcx.is_available():
        pytest.skip(f"{probe.KERNEL_LACKS}TCX")
    with ApiServer(lab) as api, contextlib.ExitStack() as cleanup:
        first, second = start_nodes(lab, api, 2)
        if is_chained:
            network = second.network()
            network["plugins"].append({"type": "bandwidth", "capabilities": {"bandwidth": True}})
            (second.private("/etc/cni") / "net.d/99-tulle.conflist").write_text(json.dumps(network))
        limits = {
            "IngressRate": 8_000_000,
            "IngressBurst": 800_000,
            "EgressRate": 16_000_000,
            "EgressBurst": 800_000,
        }
        (client, _), (web, address) = first.pod("client"), second.pod("web", bandwidth=limits)
        serve(cleanup, web, PORT)

        def check_traffic(total: int) -> None:
            assert wait_until(partial(ask, client, address, PORT, TCP, 300_000))[0] == web.name
            assert token_buckets(second)[1_000_000] >= total
            assert token_buckets(web)[2_000_000] >= total

        check_traffic(300_000)
        second.kill()
        second.relaunch()
        wait_until(second.passes_readiness_probe, 60)
        check_traffic(600_000)
        policy = {"podSelector": {}, "policyTypes": ["Ingress"]}
        api.put(("networkpolicies", "default", "deny"), spec=policy)
        wait_until(lambda: not is_open(client, address, PORT))
        wait_until(lambda: not second.report()["Warnings"])
        assert "program on" not in second.log.read_text(), "nothing had to be repaired"
        assert "checks on" not in second.log.read_text()
