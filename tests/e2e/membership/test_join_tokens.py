"""A new host joins with the join token that `tulle host invite` prints."""

import itertools
import json
import shlex
from typing import Any

import pytest

from lab import Host, Lab, Mode, wait_until
from lab.mode import INIT
from testlib.families import also_over_ipv6
from testlib.problem_codes import provoked
from tulle.membership.invitation import Invitation
from tulle.mesh.peername import PeerName
from tulle.problems import Code


@also_over_ipv6
def test_an_invited_host_needs_neither_the_password_nor_the_inviting_host(lab: Lab) -> None:
    inviting, other, new, thief = lab.make_hosts(4)
    inviting.launch("--password", "correct horse")
    other.launch("--password", "correct horse", inviting)
    lab.wait_connected([inviting, other])
    program, command, *words = shlex.split(inviting.tulle("host", "invite"))
    assert (program, command) == ("tulle", "join")
    lab.cut(inviting, new)
    new.launch(*words)
    here, there = other.container("a"), new.container("b")
    other.attach(here)
    address = new.attach(there).ip
    wait_until(lambda: here.pings(address), what="a ping to the invited host")
    assert " encrypted" in new.view("connections")
    thief.launch(*words)
    wait_until(
        lambda: "run `tulle host invite`" in thief.view("connections"), what="a second host is refused"
    )
    new.stop()
    new.launch()
    wait_until(lambda: here.pings(address), what="a ping after a restart without any option")


def test_an_invited_host_allocates_addresses_while_the_first_host_is_down(lab: Lab) -> None:
    first, new = lab.make_hosts(2)
    first.launch("--password", "correct horse")
    new.launch(*shlex.split(first.tulle("host", "invite"))[2:])
    wait_until(lambda: len(new.owners()) == 2, 20, "both hosts own addresses")
    first.kill()
    assert new.attach(new.container("a"))


@pytest.mark.mode(Mode.UNAUTHENTICATED)  # for the host that is refused
def test_the_first_host_of_an_encrypted_cluster(lab: Lab) -> None:
    """The cluster stays encrypted after a restart without any option, even if the password is deleted."""
    one, two, stranger = lab.make_hosts(3)
    assert "only hosts that you add or invite can join" in one.tulle(*INIT, "--mtu", "1300")
    assert "is in a cluster already" in str(one.refuses("init"))
    wait_until(lambda: "no problems" in one.view("status"), 60)  # an overload is reported for a minute
    stranger.launch(one)
    wait_until(lambda: "the peer uses a password" in stranger.view("connections"), what="it is refused")
    one.tulle("daemon", "stop")
    (one.state / "password").unlink()
    one.launch("--mtu", "1300")
    words = shlex.split(one.tulle("host", "invite"))[2:]
    assert words[2:4] == ["--mtu", "1300"]
    two.launch(*words)
    wait_until(lambda: " encrypted" in two.view("connections"), what="an encrypted connection")


def test_the_peers_of_a_join_token_were_not_copied(lab: Lab) -> None:
    (one,) = lab.make_hosts(1)
    one.launch("--invitation", Invitation(PeerName(1), bytes(32), bytes(16)).token())
    assert "`tulle host connect ADDRESS` connects it" in provoked(Code.NOT_JOINED, one.report())
    assert "`tulle host connect ADDRESS` connects it" in str(one.refuses("cluster", "rotate"))
    assert not one.report()["IPAM"]["Entries"], "a ring of its own would keep it out of the cluster"


@pytest.mark.mode(Mode.UNAUTHENTICATED)
def test_an_unauthenticated_cluster_needs_no_join_token(lab: Lab) -> None:
    (one,) = lab.make_hosts(1)
    one.launch()
    assert "needs no join token" in str(one.refuses("host", "invite"))


def test_a_reusable_token_works_until_it_is_cancelled(lab: Lab) -> None:
    one, two, three = lab.make_hosts(3)
    one.launch("--password", "correct horse")
    words = shlex.split(one.tulle("host", "invite", "--reusable"))[2:]
    for host in (two, three):
        host.launch(*words)

    def tokens(host: Host) -> list[dict[str, Any]]:
        return list(json.loads(host.http("GET", "/join-tokens")[1])["tokens"])

    admitted = [[two.short, three.short]]
    for host in (one, two):
        wait_until(lambda: [token["hosts"] for token in tokens(host)] == admitted, 60, "both joined")  # noqa: B023
    assert "reusable" in two.tulle("token", "ls")
    assert "is cancelled" in two.tulle("token", "rm", words[1])
    wait_until(lambda: not tokens(one), what="its creator knows that")

    assert one.json("token", "rm", one.json("host", "invite")["id"])["modified"]
    ident = one.json("host", "invite")["id"]
    assert ident in one.tulle("host", "revoke", three.short)
    assert not tokens(one)


def test_cancelling_a_token_warns_of_a_host_that_has_just_become_unreachable(lab: Lab) -> None:
    one, two = lab.cluster(2)
    tokens = (one.json("host", "invite")["id"] for _ in itertools.count())
    wait_until(lambda: not one.json("token", "rm", next(tokens))["unreachable"], 60, "a confirmation")
    token = next(tokens)
    lab.partition([one], [two])
    assert one.json("token", "rm", token)["unreachable"] == [two.short]


def test_a_host_that_joins_with_the_password_learns_the_options(lab: Lab) -> None:
    one, two = lab.make_hosts(2)
    options = ["--mtu", "1300", "--ipalloc-range", "10.200.0.0/16", "--dns-domain", "example.internal."]
    one.launch("--password", "correct horse", *options)
    (lab.directory / "password").write_text("correct horse\n")
    two.tulle("join", "--password-file", lab.directory / "password", one.address)
    assert two.json("host", "invite")["options"] == [*options]
    wait_until(lambda: len(one.report()["Members"]) >= 2, what="the first host lists it")
    assert len(one.report()["Members"]) == 2, "the query has admitted nobody"
    two.tulle("daemon", "stop")


@pytest.mark.slow
def test_every_form_of_join_with_a_token_learns_the_options_or_refuses(lab: Lab) -> None:
    one, two, three = lab.make_hosts(3)
    one.launch("--password", "correct horse", "--mtu", "1300")
    joining = ("--invitation", one.json("host", "invite")["invitation"], one.address)
    three.launch("--password", "another cluster", "--dns-domain", "other.internal.")
    assert "--mtu=1300 --dns-domain=tulle.internal." in str(three.refuses("join", *joining))
    assert "add --mtu=1300" in str(two.refuses("daemon", "run", *joining))
    two.tulle("join", *joining)
    assert two.report()["MTU"] == 1300
    two.tulle("daemon", "stop")
    two.launch(one)
    assert "--mtu is 1300 here, but not on h2" in wait_until(
        lambda: provoked(Code.OPTIONS_DIFFER, one.report())
    )
