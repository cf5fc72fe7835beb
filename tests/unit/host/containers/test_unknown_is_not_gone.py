"""A lookup that fails for lack of files or threads must not be taken for a container that is gone."""

import errno
import os
import resource
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from ipaddress import IPv4Interface

import pytest

from tulle.errors import UserError
from tulle.host.concurrency import threads
from tulle.host.containers import netns_lookup
from tulle.host.containers.bridge_endpoints import Veths
from tulle.host.containers.veth import VethConfig
from tulle.host.netlink import interfaces
from tulle.networks.endpoints import Container, Endpoint
from tulle.networks.network import SHARED


@contextmanager
def no_more_files() -> Iterator[None]:
    """This process may open nothing until the end."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    lowest = os.open(os.devnull, os.O_RDONLY)
    os.close(lowest)
    resource.setrlimit(resource.RLIMIT_NOFILE, (lowest, hard))
    try:
        yield
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))


def test_a_failed_lookup_does_not_mean_that_an_interface_is_gone() -> None:
    assert interfaces.index_of("lo") == 1
    assert interfaces.name_of(1) == "lo"
    assert interfaces.index_of("tl-nobody-has") is None
    assert interfaces.index_of("a-name-that-is-too-long-for-the-kernel") is None
    assert interfaces.name_of(999_999) is None


def test_an_endpoint_is_kept_if_its_lookup_fails() -> None:
    box = Container("netns:box", "ns-box", "netns:box")
    here = Endpoint(box, SHARED, (IPv4Interface("10.32.0.1/12"),), "", "tulle0", "lo", 1)
    veths = Veths(VethConfig("tulle"))
    for endpoint in (
        here,
        replace(here, veth="tl0000", index=999_999),
        replace(here, veth="tl0001", index=1),
    ):
        veths.endpoints.put(endpoint)
    with no_more_files():
        veths.check()
        with pytest.raises(OSError, match="Too many open files"):
            interfaces.index_of("lo")
    assert all(one.index for one in veths.endpoints)
    veths.check()
    gone = [one.veth for one in veths.endpoints if not one.index]
    assert gone == ["tl0000", "tl0001"], "the second index is that of another interface"


async def test_a_container_is_kept_if_its_lookup_fails(monkeypatch: pytest.MonkeyPatch) -> None:
    container = Container("pid:1", "another", f"pid:{os.getpid()}")
    assert not await netns_lookup.may_exist("netns:/nowhere/at/all")
    assert not await netns_lookup.exists(Container("x", "another", "netns:/nowhere/at/all"))
    with no_more_files():
        answers = await netns_lookup.may_exist("netns:/nowhere/at/all"), await netns_lookup.exists(container)
    assert answers == (True, True)

    def refuse(*_: object) -> int:
        raise RuntimeError("can't start new thread")

    monkeypatch.setattr(threads, "start_new_thread", refuse)
    assert await netns_lookup.may_exist("netns:/nowhere/at/all")
    with pytest.raises(OSError, match="allows no more threads") as raised:
        await netns_lookup.find_container("netns:/nowhere/at/all")
    assert raised.value.errno == errno.EAGAIN


def test_which_errors_say_that_a_container_is_gone() -> None:
    assert netns_lookup.means_gone(UserError("it is not there", 404))
    assert not netns_lookup.means_gone(UserError("too many open files", 503))
    assert not netns_lookup.means_gone(UserError("the kernel says no", 500))
