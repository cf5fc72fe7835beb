"""Join tokens as text: complete or refused."""

import pytest

from tulle.errors import UserError
from tulle.membership.host_key import HostKey
from tulle.membership.invitation import Invitation, parse_invitation
from tulle.mesh.peername import PeerName

INVITATION = Invitation(PeerName(0xFE0000000001), HostKey.from_seed(bytes(32)).public, b"s" * 16)


def test_a_join_token_survives_being_copied() -> None:
    token = INVITATION.token()
    for copied in (f" {token}\n", f'"{token}"', f"“{token}”", f"'{token[:40]}\n  {token[40:]}'"):
        assert parse_invitation(copied) == INVITATION
    assert token.isascii()
    assert not token.startswith("-")
    assert INVITATION.secret.hex() not in repr(INVITATION)


@pytest.mark.parametrize(
    "damage", ["hello", "tulle1", "é", INVITATION.token()[:-4], INVITATION.token() + "AAAA"]
)
def test_an_incomplete_join_token_is_refused(damage: str) -> None:
    with pytest.raises(UserError, match="not a complete join token"):
        parse_invitation(damage)


def test_a_mistyped_letter_is_noticed() -> None:
    token = INVITATION.token()
    for at in range(6, len(token)):
        wrong = token[:at] + ("A" if token[at] != "A" else "B") + token[at + 1 :]
        with pytest.raises(UserError):
            parse_invitation(wrong)
