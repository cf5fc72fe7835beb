"""Hosts files of Docker containers."""

from ipaddress import IPv4Address, IPv4Interface
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from testlib.full_disk import files_end_at
from testlib.problem_codes import provoked
from tulle.core.containers.attachments import Attachment
from tulle.host.concurrency import failures
from tulle.host.containers.etc_hosts import rewrite_hosts, rewritten_hosts
from tulle.networks.endpoints import Container
from tulle.problems import Code
from tulle.runtimes.docker.client import Config, Inspected, State
from tulle.runtimes.docker.hosts_file import write_attached_hosts

DOCKERS = "127.0.0.1\tlocalhost web\n::1\tlocalhost\n10.9.9.9\tother\n172.17.0.2\tweb.tulle.internal web\n"
NAMES = ["web.tulle.internal", "web"]


def test_own_names_resolve_to_our_addresses(tmp_path: Path) -> None:
    path = tmp_path / "hosts"
    path.write_text(DOCKERS)
    inode = path.stat().st_ino
    rewrite_hosts(path, NAMES, [IPv4Interface("10.32.0.1/12")])
    assert path.read_text() == DOCKERS.replace("172.17.0.2", "10.32.0.1")
    assert path.stat().st_ino == inode


@pytest.mark.parametrize(
    ("config", "names", "other"),
    [
        (Config(hostname="db.example.com"), "db.example.com db", "db"),
        (Config(hostname="db", domainname="example.com"), "db.example.com db", "other"),
        (Config(hostname="db"), "db", "other"),
    ],
)
def test_the_full_and_the_short_host_name_stay(
    tmp_path: Path, config: Config, names: str, other: str
) -> None:
    path = tmp_path / "hosts"
    path.write_text(f"10.9.9.9\t{other}\n172.17.0.2\t{names}\n")
    found = Inspected(tmp_path.name, "/web", State(), config, hosts_path=str(path))
    container, addresses = Container(found.id, "", "/proc/1/ns/net"), (IPv4Interface("10.32.0.1/12"),)
    write_attached_hosts(found, Attachment(container=container, addresses=addresses, rewrite_hosts=True))
    assert path.read_text() == f"10.9.9.9\t{other}\n10.32.0.1\t{names}\n"


@given(st.text(max_size=200))
def test_rewriting_is_idempotent(text: str) -> None:
    address = [IPv4Interface("10.32.0.1/12")]
    once = rewritten_hosts(text, NAMES, address)
    assert rewritten_hosts(once, NAMES, address) == once
    assert once.endswith("10.32.0.1\tweb.tulle.internal web\n")


def test_an_extra_host_may_have_several_addresses(tmp_path: Path) -> None:
    (path := tmp_path / "hosts").write_text(DOCKERS)
    extra = ("db", IPv4Address("10.1.0.1")), ("db", IPv4Address("10.1.0.2"))
    record = Attachment(container=Container("web", "", ""), extra_hosts=extra)
    write_attached_hosts(Inspected(tmp_path.name, "/web", State(), hosts_path=str(path)), record)
    assert path.read_text() == f"{DOCKERS}10.1.0.1\tdb\n10.1.0.2\tdb\n"


def test_a_mounted_file_stays_as_it_is_and_extra_hosts_are_reported(tmp_path: Path) -> None:
    (path := tmp_path / "hosts").write_text(DOCKERS)
    record = Attachment(container=Container("web", "", ""), extra_hosts=(("db", IPv4Address("10.1.0.1")),))
    write_attached_hosts(Inspected("web", "/web", State(), hosts_path=str(path)), record)
    assert path.read_text() == DOCKERS
    assert "you have mounted" in provoked(Code.SETTING_UNAPPLIED, failures.problems())


def test_a_full_disk_leaves_no_half_line(tmp_path: Path) -> None:
    path = tmp_path / "hosts"
    path.write_text(DOCKERS)
    with files_end_at(len(DOCKERS)), pytest.raises(OSError, match="too large"):
        rewrite_hosts(path, NAMES, [IPv4Interface("10.32.100.100/12")])
    assert path.read_text() == DOCKERS
