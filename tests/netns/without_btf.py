"""Runs under a kernel without BTF: ``scripts/test-kernels --without-btf``."""

import ctypes
from collections.abc import Mapping
from unittest import mock

from lab import Lab
from netns.networks import test_isolation
from netns.tunnels import test_vxlan_device
from tulle.host.bpf import btf
from tulle.host.bpf.loader import BpfObject, FoundMap

_ANY_ALIGNMENT = 2
_LOAD = BpfObject.load


def _load_unaligned(programs: BpfObject, found: Mapping[str, FoundMap]) -> None:
    """Unlike amd64 and arm64, user-mode Linux permits unaligned access to packets only on request."""
    library = ctypes.CDLL("libbpf.so.1")
    library.bpf_object__next_program.restype = ctypes.c_void_p
    program = None
    while program := library.bpf_object__next_program(*map(ctypes.c_void_p, (programs._object, program))):
        library.bpf_program__set_flags(ctypes.c_void_p(program), _ANY_ALIGNMENT)
    _LOAD(programs, found)


def test_two_hosts_exchange_frames(lab: Lab) -> None:
    assert not btf.is_in_kernel()
    with mock.patch.object(BpfObject, "load", _load_unaligned):
        test_vxlan_device.test_containers_on_two_hosts_talk_and_their_hosts_learn_where_they_are(lab)


def test_two_hosts_share_an_isolated_network(lab: Lab) -> None:
    with mock.patch.object(BpfObject, "load", _load_unaligned):
        test_isolation.test_two_hosts_share_an_isolated_network(lab)
