"""Which client is closed when there are too many clients, or too few file descriptors."""

import resource
import subprocess
import sys

import pytest

from tulle.errors import UserError
from tulle.host.sockets import client_limit
from tulle.host.sockets.client_limit import ClientLimit, in_reserve, raise_file_limit


def test_the_longest_idle_client_is_closed_first() -> None:
    limit, dropped = ClientLimit(3), list[str]()
    for name in ("a", "b", "c"):
        assert limit.enter(name, 5, lambda name=name: dropped.append(name))
    limit.busy("a")
    assert limit.enter("d", 5, lambda: dropped.append("d"))
    assert dropped == ["b"]
    limit.idle("a")
    limit.leave("c")
    assert limit.enter("e", 5, lambda: dropped.append("e"))
    assert limit.enter("f", 5, lambda: dropped.append("f"))
    assert dropped == ["b", "d"]


def test_running_requests_are_not_interrupted() -> None:
    limit, dropped = ClientLimit(2), list[str]()
    for name in ("a", "b"):
        assert limit.enter(name, 5, lambda name=name: dropped.append(name))
        limit.busy(name)
    assert not limit.enter("c", 5, lambda: dropped.append("c"))
    assert (dropped, len(limit)) == ([], 2)


def test_no_client_can_starve_the_others() -> None:
    limit, dropped = ClientLimit(4), list[str]()

    def enter(name: str, owner: str) -> bool:
        return limit.enter(name, 5, lambda: dropped.append(name), owner)

    assert all(enter(name, "loud") for name in ("a", "b", "c"))
    assert enter("quiet", "quiet")
    for name in ("a", "b", "c"):
        limit.busy(name)
    assert not enter("d", "loud")
    assert enter("other", "other")
    assert dropped == ["a"]
    assert not enter("e", "loud")
    assert len(limit) == 4


def test_clients_leave_descriptors_for_the_daemon(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(resource, "getrlimit", lambda _: (1024, 1024))
    assert not in_reserve(1024 - client_limit.RESERVE - 1)
    assert in_reserve(1024 - client_limit.RESERVE)
    assert not ClientLimit(10).enter("late", 1000, lambda: None)
    monkeypatch.setattr(resource, "getrlimit", lambda _: (64, 64))
    assert [in_reserve(number) for number in (55, 56)] == [False, True]


def test_the_limit_of_files_is_raised_as_far_as_is_allowed() -> None:
    program = (
        f"import resource; from {raise_file_limit.__module__} import raise_file_limit;"
        "resource.setrlimit(resource.RLIMIT_NOFILE, (256, 2048)); raise_file_limit();"
        "print(*resource.getrlimit(resource.RLIMIT_NOFILE))"
    )
    assert subprocess.check_output([sys.executable, "-c", program], text=True) == "2048 2048\n"


def test_a_process_with_too_low_a_file_limit_does_not_start(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(resource, "getrlimit", lambda _: (20, 20))
    with pytest.raises(UserError, match=r"only 20 files.*ulimit -n"):
        raise_file_limit()
