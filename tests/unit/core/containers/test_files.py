"""The resolv.conf and hosts files of a named namespace."""

from ipaddress import IPv4Address, IPv4Interface
from pathlib import Path
from typing import Any

import pytest

from testlib.full_disk import files_end_at
from testlib.problem_codes import provoked_alone
from tulle.core.containers import files as module
from tulle.core.containers.files import ContainerFiles
from tulle.core.dns.schema import DnsService
from tulle.core.requests import AttachRequest
from tulle.host.concurrency import failures
from tulle.host.dns import resolv_conf
from tulle.networks.container_reference import parse_container
from tulle.problems import Code

DNS = DnsService("tulle.internal.", IPv4Address("169.254.53.53"), 53)
ADDRESS = IPv4Interface("10.40.0.1/16")


class Etc:
    def __init__(self, root: Path) -> None:
        self.root = root
        self.host_conf = root / "host.conf"
        self.host_conf.write_text("nameserver 9.9.9.9\nsearch corp.example\n")

    def files(self, dns: DnsService | None = DNS) -> ContainerFiles:
        return ContainerFiles(dns, str(self.host_conf))

    def write(self, dns: DnsService | None = DNS, ident: str = "netns:box", **changes: Any) -> None:
        self.files(dns).write(AttachRequest(parse_container(ident), **changes), [ADDRESS])

    def read(self, name: str) -> str:
        return (self.root / "box" / name).read_text()


@pytest.fixture
def etc(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Etc:
    monkeypatch.setattr(module, "NETNS_DIRECTORY", tmp_path)
    for function in (resolv_conf.write_for_namespace, resolv_conf.remove_for_namespace, resolv_conf.is_ours):
        monkeypatch.setattr(function, "__defaults__", (tmp_path,))
    return Etc(tmp_path)


def test_a_resolver_is_written_renewed_and_removed(etc: Etc) -> None:
    etc.write()
    assert "nameserver 169.254.53.53\nsearch tulle.internal corp.example\n" in etc.read("resolv.conf")
    etc.files(DnsService("other.example.", IPv4Address("10.0.0.1"), 53)).update("netns:box")
    assert "nameserver 10.0.0.1\nsearch other.example corp.example\n" in etc.read("resolv.conf")
    etc.files().remove("netns:box")
    assert not (etc.root / "box").exists()


def test_a_resolver_that_is_off_is_taken_out(etc: Etc) -> None:
    etc.write()
    etc.files(None).update("netns:box")
    assert not (etc.root / "box").exists()
    etc.write(None)
    assert not (etc.root / "box").exists()


def test_files_of_others_are_left_alone(etc: Etc, caplog: pytest.LogCaptureFixture) -> None:
    box = etc.root / "box"
    box.mkdir()
    for name in ("resolv.conf", "hosts"):
        (box / name).write_bytes("theirs, in Zürich\n".encode("latin-1"))
    etc.write(rewrite_hosts=True)
    etc.files().update("netns:box")
    etc.files().remove("netns:box")
    assert all(b"theirs" in (box / name).read_bytes() for name in ("resolv.conf", "hosts"))
    assert caplog.text.count("not written by tulle") == 2


@pytest.mark.parametrize("hostname", [None, "box", "box.tulle.internal", "box.tulle.internal."])
def test_a_hosts_file_has_the_long_and_the_short_name(etc: Etc, hostname: str | None) -> None:
    etc.write(
        hostname=hostname,
        rewrite_hosts=True,
        without_dns=True,
        extra_hosts=(("db", IPv4Address("10.1.1.1")),),
    )
    assert etc.read("hosts").endswith("::1\tlocalhost\n10.40.0.1\tbox.tulle.internal box\n10.1.1.1\tdb\n")
    etc.files().remove("netns:box")
    assert not (etc.root / "box").exists()


def test_extra_hosts_alone_name_nothing_else(etc: Etc) -> None:
    etc.write(dns=None, extra_hosts=(("db", IPv4Address("10.1.1.1")),))
    assert "box" not in etc.read("hosts")


@pytest.mark.parametrize("ident", ["netns:/run/x", "pid:7", "weave:expose", "0123abcd"])
def test_only_a_named_namespace_gets_files(etc: Etc, ident: str) -> None:
    files = etc.files()
    files.update(ident)
    files.remove(ident)
    assert list(etc.root.iterdir()) == [etc.host_conf]


def test_a_directory_that_cannot_be_written_is_reported(etc: Etc) -> None:
    (etc.root / "box").write_text("a file in the way")
    etc.write()
    etc.files().remove("netns:box")
    assert "could not be written" in provoked_alone(Code.SETTING_UNAPPLIED, failures.problems())


def test_a_full_disk_leaves_the_hosts_file_as_it_was(etc: Etc) -> None:
    hosts = etc.root / "box" / "hosts"
    with files_end_at(0):
        etc.write(None, rewrite_hosts=True)
    assert not hosts.exists()
    etc.write(None, rewrite_hosts=True)
    text, inode = hosts.read_text(), hosts.stat().st_ino
    with files_end_at(len(text)):
        etc.write(None, rewrite_hosts=True, hostname="a-longer-name")
        with pytest.raises(OSError, match="too large"):
            etc.files().readdress("netns:box", ADDRESS.ip, IPv4Address("10.40.100.100"))
    assert hosts.read_text() == text
    etc.write(None, rewrite_hosts=True, hostname="a")
    assert (hosts.read_text(), hosts.stat().st_ino) == (text.replace("box", "a"), inode)


def test_an_empty_hosts_file_is_written(etc: Etc) -> None:
    etc.write()
    (etc.root / "box" / "hosts").touch()
    etc.write(rewrite_hosts=True)
    assert "10.40.0.1\tbox.tulle.internal box" in etc.read("hosts")
