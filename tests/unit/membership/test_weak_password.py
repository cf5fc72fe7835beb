"""Every new password is read in the same way, whether it comes from a file or from a Secret."""

import pytest

from tulle.errors import UserError
from tulle.membership.weak_password import new_password, why_guessable


@pytest.mark.parametrize(
    "data", [b"s3cret", b"\xef\xbb\xbfs3cret\r\n", b"s3cret\nfor staging\n", "s3cret\n".encode("utf-16")]
)
def test_the_first_line_is_the_password(data: bytes) -> None:
    assert new_password(data, "the file") == "s3cret"


@pytest.mark.parametrize(
    ("data", "reason"),
    [
        (b"", "the file is empty"),
        (b"\ns3cret", "the first line of the file is empty"),
        (b"# the password\ns3cret", "is a comment"),
        (b"${PASSWORD}\n", "which nothing expands"),
        (b"s\xe9cret", "save it as UTF-8"),
    ],
)
def test_a_mistake_is_refused(data: bytes, reason: str) -> None:
    with pytest.raises(UserError, match=reason):
        new_password(data, "the file")


def test_a_password_in_use_gets_a_warning() -> None:
    assert "reference" in why_guessable("${PASSWORD}")
    assert "comment" in why_guessable("# the password")
    assert not why_guessable("#$s3cret{")
