"""The errors of libbpf."""

import pytest

from tulle.host.bpf.libbpf import libbpf
from tulle.host.bpf.loader import BpfObject


def test_warnings_do_not_pile_up() -> None:
    """Each new veth causes one, because it has no qdisc at first."""
    for _ in range(500):
        with pytest.raises(OSError, match="open_mem"):
            BpfObject(b"no object")
    assert 0 < len(libbpf().warnings) < 500
