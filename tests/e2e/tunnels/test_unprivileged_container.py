"""A host in an unprivileged LXC container: its root has capabilities only in a user namespace."""

import subprocess
from collections.abc import Sequence
from contextlib import ExitStack
from pathlib import Path

from e2e.port_clients import outside_client
from lab import Container, Host, Lab, wait_until
from lab.echo import is_open, serve
from lab.host import tulle_program
from lab.namespace import Namespace, run
from testlib.problem_codes import provoked
from tulle.problems import Code


def create_namespace(namespace: Namespace, unshare: Sequence[str]) -> subprocess.Popen[str]:
    """Give the lab's name to a network namespace that this command creates. Returns a process in it."""
    process = subprocess.Popen([*unshare, "--net", "sleep", "infinity"], text=True)
    wait_until(lambda: Path(f"/proc/{process.pid}/comm").read_text() == "sleep\n")
    namespace._started.append(process)
    run(["ip", "netns", "attach", namespace.name, str(process.pid)])
    namespace.ip("link set lo up")
    return process


class UnprivilegedHost(Host):
    def create(self) -> None:
        process = create_namespace(self, ["unshare", "--map-root-user"])
        self._as_its_root = ["nsenter", "--user", f"--target={process.pid}"]

    def _enter(self) -> list[str]:
        return [*self._as_its_root, "--net"]

    def container(self, short: str) -> Container:
        unshare = [*self._as_its_root, "unshare"]

        class NestedContainer(Container):
            def create(self) -> None:
                create_namespace(self, unshare)

        made = NestedContainer(f"{self.name}-{short}")
        self.lab.adopt(made)
        return made


def test_an_unprivileged_container_joins_with_the_userspace_data_path(lab: Lab) -> None:
    ordinary, unprivileged = lab.host(), lab.host(kind=UnprivilegedHost)
    ordinary.launch("--password", "a-password-for-the-test")
    join = ordinary.tulle("host", "invite").split()
    notes = unprivileged.run(*tulle_program(), *join[1:], env=unprivileged.environment(), timeout=120).stderr
    assert "note: eBPF is missing: an unprivileged container cannot have it" in notes
    assert "no isolated networks, network policy or WireGuard" in notes
    assert "user space (slower): eBPF is missing: an unprivileged container" in unprivileged.view("status")

    client, web = ordinary.container("client"), unprivileged.container("web")
    ordinary.attach(client)
    address = unprivileged.attach(web, "--hostname", "web").ip
    wait_until(lambda: client.pings(address), what="the containers reach each other")
    wait_until(lambda: web.resolve("web.tulle.internal") == [address])

    web.ip("route replace default via 169.254.53.53 dev tulle0 onlink")
    external = outside_client(lab)
    with ExitStack() as cleanup:
        serve(cleanup, web, 80)
        unprivileged.tulle("port", "add", "80", "web")
        wait_until(lambda: is_open(external, unprivileged.address, 80), what="the port is published")

    peer_id = unprivileged.report()["Router"]["Name"]
    assert "it has no eBPF" in ordinary.refuses("gateway", "add", "--internet", peer_id).stderr
    ordinary.tulle("gateway", "add", "--internet", ordinary.short)
    wait_until(lambda: provoked(Code.HOST_TOO_OLD, ordinary.report()).count("eBPF is missing there") == 2)
    assert "upgrade" not in ordinary.view("status")
    unprivileged.tulle("network", "create", "shop")
    isolated = f"netns:{unprivileged.container('isolated').name}"
    refusal = unprivileged.refuses("container", "attach", "--network", "shop", isolated)
    assert "use the shared network `tulle`" in refusal.stderr
    unprivileged.tulle("cluster", "leave")


def test_its_processes_reach_its_containers(lab: Lab) -> None:
    host = lab.host(kind=UnprivilegedHost)
    host.launch()
    web = host.container("web")
    address = host.attach(web).ip
    assert "tulle-host" in host.run("nft", "list", "tables").stdout
    with ExitStack() as cleanup:
        serve(cleanup, web, 80)
        wait_until(lambda: is_open(host, address, 80))


def test_a_listen_address_avoids_another_dns_server(lab: Lab) -> None:
    host = lab.host(kind=UnprivilegedHost)
    with host.socket() as other_server:
        other_server.bind(("0.0.0.0", 53))
        host.launch("--dns-listen-address", "127.0.0.1:5353")
        address = host.attach(host.container("web"), "--hostname", "web").ip
        dig = "dig", "+short", "@127.0.0.1", "-p", "5353", "web.tulle.internal"
        wait_until(lambda: host.run(*dig).stdout == f"{address}\n")
        assert "another process has port 53" in provoked(Code.DNS_BYPASSED, host.report())
    host.stop()
    host.launch("--dns-listen-address", "0.0.0.0")
    wait_until(lambda: host.run("dig", "+short", "@127.0.53.53", dig[-1]).stdout == f"{address}\n")
    assert "port 53" not in host.view("status")
