"""The kernel sends queries for external names to the container's own server, and all others to the daemon."""

import errno
import select
import socket
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from unittest.mock import Mock, patch

import dns.message
import pytest

from lab import Lab, wait_until
from testlib.problem_codes import provoked_alone
from tulle.core.dns.server import _start_passthrough
from tulle.host.bpf.loader import BpfObject
from tulle.host.bpf.map import RawMap
from tulle.host.concurrency import failures
from tulle.host.containers.applied_settings import AppliedSettings
from tulle.host.dns import redirect_setup, suffix_filter
from tulle.host.dns.container_resolvers import ALWAYS, DOCKER_RESOLVER
from tulle.host.dns.original_destination import unredirected_socket
from tulle.host.dns.redirect_rules import PROBE, PassTo, Scope
from tulle.host.dns.suffix_filter import SuffixFilter
from tulle.host.firewall.resolver_port import FOR_HOST
from tulle.host.firewall.ruleset import REDIRECTED_DNS
from tulle.host.netlink.own_interfaces import DEFAULT_RESOLVER
from tulle.host.nftables import encoder
from tulle.names import suffixes
from tulle.problems import Code

OWN_SERVER = str(DOCKER_RESOLVER), 53
HOUR_NS = 3600 * 10**9
LONG = f"{'a' * 63}.{'b' * 63}.org"
SUFFIXES = suffixes.of_cluster("corp.example.", ["shop_default"]) | suffixes.of_domains(
    ["Api.Shop.com", LONG]
)


def query_for(name: str) -> bytes:
    return dns.message.make_query(name, "A", use_edns=0, pad=128).to_wire()


class Client:
    """A container with both servers. All queries come from one socket, as with nginx."""

    def __init__(self, lab: Lab, servers: PassTo, cleanup: ExitStack, confirmed_ns: int = HOUR_NS) -> None:
        # Not a fixture, because scripts/test-kernels runs a test without pytest.
        cleanup.enter_context(patch.object(suffix_filter, "CONFIRMED_NS", confirmed_ns))
        self.space, self.applied = lab.container("client"), AppliedSettings()
        self.space.ip("link set lo up", f"address add {DEFAULT_RESOLVER} dev lo")
        self.socket, self.own, self.daemon = (cleanup.enter_context(self.space.socket()) for _ in range(3))
        self.own.bind(OWN_SERVER)
        self.daemon.bind((str(DEFAULT_RESOLVER), REDIRECTED_DNS))
        self.socket.settimeout(30)
        scope = Scope(ALWAYS, passthrough=servers)
        with closing(SuffixFilter(self.applied)) as kernel:
            kernel.replace(SUFFIXES)
            kernel.confirm()
            self.space.inside(lambda: redirect_setup.install(DEFAULT_RESOLVER, None, scope, kernel.program))

    def set_scope(self) -> None:
        """Let external names pass through to all servers."""
        scope = Scope(ALWAYS, passthrough=PassTo.ALL)
        with closing(SuffixFilter(self.applied)) as kernel:
            kernel.replace(SUFFIXES)
            kernel.confirm()
            self.space.inside(lambda: redirect_setup.set_scope(scope, kernel.program))

    def passes(self, query: str | bytes) -> bool:
        self.socket.sendto(query_for(query) if isinstance(query, str) else query, OWN_SERVER)
        (server,), _, _ = select.select([self.own, self.daemon], [], [], 30)
        server.sendto(b"reply", server.recvfrom(512)[1])
        assert self.socket.recvfrom(512) == (b"reply", OWN_SERVER)
        return server is self.own


@contextmanager
def client_in(lab: Lab, servers: PassTo = PassTo.ALL, confirmed_ns: int = HOUR_NS) -> Iterator[Client]:
    with ExitStack() as cleanup:
        yield Client(lab, servers, cleanup, confirmed_ns)


def test_only_external_names_pass_through(lab: Lab) -> None:
    external = (
        "a.b",
        "api.stripe.com",
        "WwW.ShOp.CoM",
        "xapi.shop.com",
        "tasks2.org",
        "nearest2.org",
        "_sip._udp.example.org",
    )
    ours = (
        ".",
        "db",
        "DB.Shop_Default",
        "aPi.sHoP.cOm",
        "x.api.shop.com",
        "corp.example",
        "TASKS.web",
        "Nearest.web",
        "web.1",
    )
    whole = query_for("example.org")
    unusual = PROBE, whole[:20], whole[:5] + b"\2" + whole[6:], whole[:24] + b"\xc0\x0c" + whole[25:]
    with client_in(lab) as client:
        for _ in range(2):
            assert all(map(client.passes, external))
            assert not [*filter(client.passes, (*ours, LONG, "2.0.32.10.in-addr.arpa", "a." * 40, *unusual))]


def test_a_new_name_passes_only_after_the_daemon_has_run(lab: Lab) -> None:
    known, new = ([f"{letter}.org", f"{'x' * 63}.{letter}.{'y' * 63}.org"] for letter in "km")
    with client_in(lab, confirmed_ns=0) as client:
        assert not any(map(client.passes, known * 2)), "not even on a retry"
        client.set_scope()  # as the next daemon, which has its own program
        assert all(client.passes(name.upper()) for name in known)
        assert not any(map(client.passes, new))


def test_the_next_daemon_changes_the_map_of_existing_rules(lab: Lab) -> None:
    with client_in(lab) as client, closing(SuffixFilter(client.applied)) as kernel:
        kernel.replace(suffixes.of_domains(["new.org"]), keep_others=True)
        assert [client.passes("new.org"), client.passes("api.shop.com")] == [False, False]
        kernel.replace(suffixes.of_domains(["new.org"]))
        assert [client.passes("new.org"), client.passes("api.shop.com")] == [False, True]


def test_nothing_passes_while_a_suffix_is_missing(lab: Lab, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(failures, "_failures", {})
    with client_in(lab) as client, closing(SuffixFilter(client.applied)) as kernel:
        with patch.object(RawMap, "set_raw", side_effect=OSError(errno.ENOSPC, "full")):
            kernel.add(suffixes.of_domains(["new.org"]))
        kernel.confirm()
        assert not client.passes("new.org")
        assert "full" in provoked_alone(Code.DNS_PASSTHROUGH_OFF, failures.problems())
        kernel.replace(SUFFIXES)
        assert not failures.problems()
        kernel.confirm()
        assert client.passes("new.org")


def test_a_server_gets_queries_from_its_first_reply_until_it_is_unreachable(lab: Lab) -> None:
    with client_in(lab, PassTo.ANSWERING) as client:
        client.socket.sendto(query_for("example.org"), OWN_SERVER)
        client.daemon.settimeout(30)
        client.daemon.recv(512)  # on the loopback, a reply would already have the server's address
        with client.space.inside(lambda: unredirected_socket(4, socket.SOCK_DGRAM)) as forwarder:
            forwarder.sendto(query_for("example.org"), OWN_SERVER)
            client.own.sendto(b"reply", client.own.recvfrom(512)[1])
            wait_until(lambda: client.passes("example.org"))
        assert OWN_SERVER[0] in client.space.run("nft", "list", "ruleset").stdout
        client.own.connect(("127.0.0.1", 9))  # the kernel now refuses the queries of others
        client.socket.sendto(query_for("example.org"), OWN_SERVER)
        answering = "nft", "list", "set", "inet", "tulle-dns", "answering"
        wait_until(lambda: OWN_SERVER[0] not in client.space.run(*answering).stdout)
        assert not client.passes("example.org")


def test_tulles_loopback_address_is_always_redirected(lab: Lab) -> None:
    """A container has it if it mounts the host's resolv.conf."""
    with client_in(lab) as client:
        client.socket.connect((FOR_HOST, 53))
        client.socket.send(query_for("example.org"))
        assert select.select([client.socket, client.daemon], [], [], 30)[0] == [client.daemon]


def test_without_the_match_the_daemon_gets_all_queries(lab: Lab, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(failures, "_failures", {})
    with ExitStack() as cleanup:
        with patch.object(encoder, "_XT_BPF_MODE_FD_ELF", 99):
            client = Client(lab, PassTo.ALL, cleanup)
        assert not client.passes("example.org")
        assert "xt_bpf" in provoked_alone(Code.DNS_PASSTHROUGH_OFF, failures.problems())
        client.set_scope()
        assert client.passes("example.org")
        assert not failures.problems()


def test_a_program_that_the_kernel_refuses_is_reported(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(failures, "_failures", {})
    with patch.object(BpfObject, "load", side_effect=OSError(errno.ENOMEM, "no memory")):
        _start_passthrough(Mock(), Mock(), Mock(applied=AppliedSettings()), Mock())
    assert "no memory" in provoked_alone(Code.DNS_PASSTHROUGH_OFF, failures.problems())
