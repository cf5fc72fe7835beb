"""Hosts are found by what people call them."""

import pytest

from membership.members_lab import Lab
from tulle.errors import UserError
from tulle.membership.host_key import fingerprint
from tulle.membership.lookup import find_host


def test_a_host_has_several_names() -> None:
    lab = Lab(3)
    lab.introduce()
    view, key = lab.hosts[1].view, lab.hosts[2].own.public
    for text in ("h2", "H2", "00:00:00:00:00:02", fingerprint(key), fingerprint(key).upper()):
        assert find_host(view, text) == key
    for text in ("h4", ""):
        with pytest.raises(UserError, match="`tulle status members` lists them"):
            find_host(view, text)
