"""The WireGuard keys that members tell each other."""

from membership.members_lab import Lab

from tulle.mesh.peername import PeerName
from tulle.node.wireguard_keys import WireguardKeys, private_key


def keys(lab: Lab, number: int, seed: int) -> WireguardKeys:
    return WireguardKeys(PeerName(number), private_key(bytes([seed]) * 32), lab.hosts[number])


def test_members_know_each_others_keys_until_one_is_revoked() -> None:
    lab = Lab(3)
    one, two, three = (keys(lab, number, number) for number in (1, 2, 3))
    assert "not announced" in str(one.identify(PeerName(2)))
    lab.introduce()
    assert [host.changed() for host in (one, two, three)] == [True] * 3
    assert not one.changed()
    assert (one.identify(PeerName(2)), two.identify(PeerName(1))) == (two.public, one.public)
    lab.hosts[1].commands.rotate(b"second")
    lab.settle()
    assert one.changed()
    assert one.identify(PeerName(2)) == two.public
    lab.hosts[1].commands.revoke(lab.hosts[3].own.public, b"third")
    lab.settle()
    assert one.changed()
    assert "not announced" in str(one.identify(PeerName(3)))


def test_a_key_that_two_hosts_have_is_used_with_neither() -> None:
    """Whether the copy is a third host or we ourselves."""
    lab = Lab(3)
    one, two, three = (keys(lab, number, seed) for number, seed in ((1, 1), (2, 2), (3, 2)))
    lab.introduce()
    for host in (one, two, three):
        host.changed()
    for said in (one.identify(PeerName(2)), one.identify(PeerName(3)), two.identify(PeerName(3))):
        assert "same key" in str(said)
    assert two.identify(PeerName(1)) == one.public


def test_the_private_key_is_as_the_kernel_shows_it() -> None:
    key = private_key(b"\xff" * 32)
    assert (len(key), key[0] & 7, key[31] & 192) == (32, 0, 64)
    assert private_key(b"\xff" * 32) == key != private_key(b"\xfe" * 32)
