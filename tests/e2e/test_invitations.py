"""A new host joins by what `tulle invite` prints."""

import shlex

from lab import Lab, wait_until
from lab.families import also_over_ipv6
from tulle.host_keys.invitation import Invitation
from tulle.mesh.peername import PeerName


@also_over_ipv6
def test_an_invited_host_needs_neither_the_password_nor_the_inviting_host(lab: Lab) -> None:
    inviting, other, new, thief = lab.make_hosts(4)
    inviting.launch("--password", "correct horse")
    other.launch("--password", "correct horse", inviting)
    lab.wait_connected([inviting, other])
    program, command, *words = shlex.split(inviting.tulle("invite"))
    assert (program, command) == ("tulle", "enable")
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


def test_the_first_host_of_a_closed_network(lab: Lab) -> None:
    """The network stays closed after a restart without any option, also if somebody deletes the password."""
    one, two, stranger = lab.make_hosts(3)
    assert "only hosts that you add or invite can join" in one.tulle("init", "--mtu", "1300")
    assert "is in a cluster already" in str(one.refuses("init"))
    wait_until(lambda: "no problems" in one.view("status"), 60)  # an overload is reported for a minute
    stranger.launch(one)
    wait_until(lambda: "the peer uses a password" in stranger.view("connections"), what="it is refused")
    one.tulle("stop")
    (one.state / "password").unlink()
    one.launch("--mtu", "1300")
    words = shlex.split(one.tulle("invite"))[2:]
    assert words[2:4] == ["--mtu", "1300"]
    two.launch(*words)
    wait_until(lambda: " encrypted" in two.view("connections"), what="an encrypted connection")


def test_the_peers_of_an_invitation_were_not_copied(lab: Lab) -> None:
    (one,) = lab.make_hosts(1)
    one.launch("--invitation", Invitation(PeerName(1), bytes(32), bytes(16)).token())
    assert "`tulle host connect HOST` connects it" in one.view("status")
    assert "`tulle host connect HOST` connects it" in str(one.refuses("rotate"))


def test_without_a_password_nobody_needs_an_invitation(lab: Lab) -> None:
    (one,) = lab.make_hosts(1)
    one.launch()
    assert "needs no join token" in str(one.refuses("invite"))
