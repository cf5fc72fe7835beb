"""The upgrade steps all apply to one cluster, which is checked, upgraded and downgraded under traffic.

Hosts that cannot be part of it have tests of their own: one that nobody has set up, an ephemeral host, and
one without eBPF.
"""

import json
import re
from collections.abc import Callable

import pytest
from claims.shop_services import REFUSED, create_network, labels, start_db, try_service, wait_owners
from released_engines import ReleasedEngineHost

from e2e.large_cluster import transport_between
from e2e.port_clients import CLIENT, outside_client
from e2e.releases import PASSWORD, ReleasedHost
from lab import Lab, wait_until
from lab.engines import IMAGE, Engine
from lab.reach import ANSWERED, Echo, attempt
from testlib.upgrade_checks import begin_with_0_15, downgrade, losses, to_previous_release, upgrade
from tulle.host.wireguard.device import is_available

pytestmark = [pytest.mark.wireguard, pytest.mark.timeout(1800)]

ALLOWLISTS = """table inet filter {
    chain input {
        type filter hook input priority 0; policy drop; iif lo accept; ct state established accept
        ip saddr 10.99.0.222 meta l4proto { tcp, udp } th dport 6783 accept
    }
    chain forward {
        type filter hook forward priority 0; policy drop; ct state established accept
        ip daddr 192.0.2.80 accept
    }
}"""
DENIED_PORT = "table inet admin { chain input { type filter hook input priority 0; tcp dport 8080 drop; }; }"
SERVER = "nc", "-ll", "-p", "80", "-e", "cat"
BEYOND_GATEWAY = "198.51.100.1"

Steps = dict[str, Callable[[], bool]]
"""By a part of each step's finding: whether the cluster behaves as under the previous release."""


class Cluster:
    """Two hosts that began with 0.15. ``guarded`` has allowlists, which ``other`` must get into."""

    def __init__(self, lab: Lab) -> None:
        self.client = outside_client(lab)
        self.engines = [Engine(lab, kind=ReleasedEngineHost) for _ in range(2)]
        self.hosts = [engine.host for engine in self.engines if isinstance(engine.host, ReleasedHost)]
        self.guarded, self.other = self.hosts
        # Without WireGuard, only unencrypted tunnels work while a daemon restarts.
        self.transport = "wireguard" if is_available() else "fastdp"
        self.flags = (
            "--password",
            PASSWORD,
            *(() if is_available() else ("--trusted-subnets", "10.99.0.0/16")),
        )
        for engine, host in zip(self.engines, self.hosts, strict=True):
            begin_with_0_15(host)
            engine.start()
        self.guarded.nft(ALLOWLISTS)
        self.guarded.launch(*self.flags)
        self.other.launch(*self.flags, "--status-addr", "127.0.0.1:6780", self.guarded)
        self.wait_for_tunnel()
        for engine in self.engines:
            engine.wait_network()
        self.boxes = [host.container("box") for host in self.hosts]
        self.addresses = [
            host.attach(box, "--hostname", f"box-{host.short}").ip
            for host, box in zip(self.hosts, self.boxes, strict=True)
        ]

    def wait_for_tunnel(self) -> None:
        pairs = self.hosts, self.hosts[::-1]
        wait_until(lambda: {transport_between(*pair) for pair in pairs} == {self.transport}, 45, "a tunnel")

    def _serves(self, port: int) -> bool:
        return attempt(self.client, self.other.address, port, wait=2) == ANSWERED

    def _rules_of(self, name: str) -> object:
        return {row["Name"]: row["Allow"] for row in self.other.report()["Containers"]}.get(name)

    def before_0_16(self) -> Steps:
        options = "--network=tulle", "--label=tulle.allow=proxy", "--publish=8081:80"
        self.engines[1].run("site", *SERVER, options=options)
        wait_until(lambda: self._rules_of("site"))
        return {"these ports would refuse external clients": lambda: self._serves(8081)}

    def firewalls(self) -> Steps:
        exposed = self.guarded.tulle("daemon", "expose").split()[0].partition("/")[0]
        self.boxes[0].ip(f"route add default via {exposed}")
        self.other.nft(DENIED_PORT)
        self.engines[1].run("shop", *SERVER, options=["--network=tulle"])
        self.other.tulle("port", "add", "8080:80", "shop")
        return {
            "only the external destinations": lambda: attempt(self.boxes[0], CLIENT, 80, wait=2) == ANSWERED,
            "the published port 8080/tcp": lambda: self._serves(8080),
        }

    def gateway(self) -> Steps:
        self.client.ip(f"address add {BEYOND_GATEWAY}/32 dev lo")
        self.other.ip(f"route add 198.51.100.0/24 via {CLIENT}")
        self.other.tulle("gateway", "add", "198.51.100.0/24", self.other.short, "--check", "198.51.100.9")
        return {"no longer reach 198.51.100.0/24": lambda: self._reaches("shop", BEYOND_GATEWAY)}

    def _reaches(self, container: str, server: str) -> bool:
        ask = f"(echo hello; sleep 1) | timeout 3 nc {server} 80"
        return self.engines[1].inside(container, "sh", "-c", ask, check=False) == "hello"

    def policy(self) -> Steps:
        engine = self.engines[1]
        engine.docker("network", "create", "proxy")
        ambiguous = "--label=tulle.allow=outside:80, shop,backup:5432"
        engine.run("vault", *SERVER, options=["--network=tulle", ambiguous])
        engine.docker("network", "connect", "proxy", "vault")
        engine.run("blog", options=["--network=proxy"])
        return {
            "vault accepts": lambda: self._reaches("shop", "vault"),
            "on the network proxy, vault would refuse blog": lambda: self._reaches("blog", "vault"),
        }

    def traefik(self) -> Steps:
        options = "rule=Host(`photos`)", "respondingtimeouts.readtimeout=600s"
        routers = (f"--label=traefik.http.routers.photos.{option}" for option in options)
        enabled = "--network=tulle", "--label=traefik.enable=true", "--expose=80"
        self.engines[1].run("photos", options=[*enabled, *routers])

        def is_withheld() -> bool:
            polled = self.other.run("curl", "-sf", "http://127.0.0.1:6780/proxy/traefik").stdout
            return "photos" not in json.loads(polled).get("http", {}).get("routers", ())

        return {"Traefik would serve photos": is_withheld}

    def claims(self) -> Steps:
        owner, other = self.engines
        create_network("wiki", owner, other)
        start_db(owner, "wiki")
        wait_owners(self.engines, "wiki", owner)
        reading = "--volume=wiki_data:/data:ro"
        assert try_service(other, "wiki", "backup", reading).returncode == 0

        def admits_job() -> bool:
            job = "run", "--rm", "--name=wiki-dump-1", "--network=wiki", *labels("wiki", "dump"), reading
            done = other.docker(*job, IMAGE, "true", check=False)
            assert done.returncode == 0 or REFUSED in done.stderr, done.stderr
            return done.returncode == 0

        return {"wiki-backup-1 would keep running": admits_job}

    def findings(self) -> list[str]:
        """Without repetitions: each host reports a gateway."""
        return sorted({loss for host in self.hosts for loss in losses(host)})

    def wait_for_findings(self, *parts: str) -> list[str]:
        """Until there is one finding with each of these parts, and no other."""

        def are_listed() -> list[str]:
            found = self.findings()
            matches = [part for finding in found for part in parts if part in finding]
            assert (sorted(matches), len(found)) == (sorted(parts), len(parts)), "\n".join(found)
            return found

        return wait_until(are_listed, 40, interval=2)


def wait_for_behaviour(steps: Steps, of_previous_release: bool) -> None:
    pending = dict(steps)

    def have_all_changed() -> bool:
        for finding, is_old in list(pending.items()):
            if is_old() == of_previous_release:
                del pending[finding]
        assert list(pending) == []
        return True

    wait_until(have_all_changed, 40, interval=0.5)


def test_each_step_is_listed_takes_effect_and_is_undone(lab: Lab) -> None:
    lab.forks = False  # the checks read the daemon's environment from /proc
    cluster = Cluster(lab)
    with Echo(cluster.client, 80):
        guarded, other = cluster.hosts
        exemption = cluster.before_0_16()
        assert all("install 0.16 first" in finding for finding in cluster.findings())
        for host in cluster.hosts:
            to_previous_release(host)
            cluster.wait_for_tunnel()
        other.stop()
        other.launch(*cluster.flags, "--status-addr", "127.0.0.1:6780", "--enforce-allowlists", guarded)
        cluster.wait_for_tunnel()
        groups = cluster.firewalls, cluster.gateway, cluster.policy, cluster.traefik, cluster.claims
        steps = exemption | {finding: is_old for group in groups for finding, is_old in group().items()}

        wait_for_behaviour(steps, of_previous_release=True)
        locked_out, switch = f"the host {other.short} could not connect", "has --enforce-allowlists"
        found = cluster.wait_for_findings(*steps, locked_out, switch)

        # Follow the remedies without which the cluster would break. The other changes are accepted.
        streams = [
            box.ping_stream(address, lab.directory / f"{address}.log")
            for box, address in zip(cluster.boxes, reversed(cluster.addresses), strict=True)
        ]
        guarded.run("sh", "-ec", *re.findall("`(.+)`", next(each for each in found if locked_out in each)))
        other.stop()
        other.settings["TULLE_ENFORCE_ALLOWLISTS"] = "1"
        other.launch(*cluster.flags, "--status-addr", "127.0.0.1:6780", guarded)
        cluster.wait_for_tunnel()
        wait_for_behaviour(steps, of_previous_release=True)
        cluster.wait_for_findings(*steps)

        for host in cluster.hosts:
            upgrade(host)
            cluster.wait_for_tunnel()
        wait_for_behaviour(steps, of_previous_release=False)
        assert cluster.findings() == []

        for host in cluster.hosts:
            downgrade(host)
            cluster.wait_for_tunnel()
        cluster.engines[1].docker("restart", "vault")  # as the manual says for rules beside a bridge
        wait_for_behaviour(steps, of_previous_release=True)
        lost = [sent - answered for sent, answered in (stream.stop() for stream in streams)]
        assert lost == [0, 0], [stream.describe_losses() for stream in streams]
