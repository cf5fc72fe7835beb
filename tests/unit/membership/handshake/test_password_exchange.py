"""The password exchange: equal keys for equal passwords only, and the same results as the package alone."""

import pytest
from spake2 import SPAKE2_B

from tulle.errors import BadMessage
from tulle.membership.handshake.password_exchange import SIZE, PasswordExchange


def exchange(
    one: bytes, other: bytes, context: bytes = b"c", others_context: bytes = b"c"
) -> tuple[bytes, bytes]:
    dialler = PasswordExchange(True, one, context, b"\x01" * 32)
    acceptor = PasswordExchange(False, other, others_context, b"\x02" * 32)
    return dialler.finish(acceptor.message), acceptor.finish(dialler.message)


def test_both_ends_have_one_key_only_with_one_password_in_one_context() -> None:
    one, other = exchange(b"secret", b"secret")
    assert one == other
    assert len(one) == 32
    for different in (exchange(b"secret", b"Secret"), exchange(b"secret", b"secret", b"c", b"d")):
        assert different[0] != different[1]


def test_the_result_agrees_with_the_packages_own_arithmetic() -> None:
    ours = PasswordExchange(True, b"secret", b"c", b"\x01" * 32)
    theirs = SPAKE2_B(b"secret", b"cdialler", b"cacceptor")
    message = theirs.start()
    assert ours.finish(message) == theirs.finish(ours.message)


@pytest.mark.parametrize(
    "point",
    [
        bytes(32),
        b"\x01" + bytes(31),
        b"\xff" * 32,
        b"\xec" + b"\xff" * 30 + b"\x7f",
        b"\x02" + bytes(31),
        b"\x95" + b"\x99" * 31,  # libsodium accepted it up to PyNaCl 1.6.1 (CVE-2025-69277)
        b"short",
    ],
    ids=["order 4", "neutral", "not canonical", "order 2", "no point", "base plus order 2", "short"],
)
def test_points_that_would_give_the_key_away_are_refused(point: bytes) -> None:
    with pytest.raises(BadMessage):
        PasswordExchange(True, b"secret", b"c", b"\x01" * 32).finish(b"B" + point)


def test_a_reflected_message_is_refused() -> None:
    ours = PasswordExchange(True, b"secret", b"c", b"\x01" * 32)
    assert len(ours.message) == SIZE
    for first in (b"A", b"B"):
        again = PasswordExchange(True, b"secret", b"c", b"\x01" * 32)
        with pytest.raises(BadMessage):
            again.finish(first + ours.message[1:])
