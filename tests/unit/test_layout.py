"""Directories stay small enough to survey, and test modules stay independent of each other."""

import re
from collections import Counter
from pathlib import Path

TESTS = Path(__file__).parents[1]
SOURCE = TESTS.parent / "src" / "tulle"
MAX_MODULES = 40
_IMPORT_OF_A_TEST = re.compile(r"^\s*(from (?!aiohttp)[\w.]*\btest_|(from \S+ )?import [\w.]*\btest_)", re.M)


def test_no_source_directory_has_too_many_modules() -> None:
    sizes = Counter(path.parent for path in SOURCE.rglob("*.py") if path.parent != SOURCE / "sim")
    assert {directory: size for directory, size in sizes.items() if size > MAX_MODULES} == {}


def test_no_test_module_imports_another() -> None:
    """What several need belongs into a helper module."""
    assert [path for path in TESTS.rglob("test_*.py") if _IMPORT_OF_A_TEST.search(path.read_text())] == []


def test_each_kernel_test_is_in_the_directory_of_a_feature() -> None:
    assert [path for kind in ("e2e", "docker", "netns") for path in (TESTS / kind).glob("test_*.py")] == []


def test_one_module_creates_the_nftables_tables_of_the_host() -> None:
    """``OwnTables`` would take a table that another module writes for stale."""
    creators = [path for path in SOURCE.rglob("*.py") if re.search(r"\bOwnedTable\(", path.read_text())]
    assert creators == [SOURCE / "host" / "firewall" / "tables.py"]


def test_only_the_netlink_package_reads_raw_attributes() -> None:
    """All others get the typed values of ``host/netlink/values.py``."""
    readers = {path.parent for path in SOURCE.rglob("*.py") if re.search(r"\bget_attr\b", path.read_text())}
    assert readers == {SOURCE / "host" / "netlink"}


def test_one_module_writes_the_dns_records_of_containers() -> None:
    """The nameserver's writing methods take the time last. VPN clients are not containers."""
    writes = re.compile(r"\b(names|nameserver)\.(add|remove|container_gone)\([^\n]*now\(\)\)")
    writers = {path for path in SOURCE.rglob("*.py") if writes.search(path.read_text())}
    assert writers == {SOURCE / "core/dns/container_names.py", SOURCE / "features/gateways/vpn_presence.py"}


def test_no_module_takes_an_unreadable_file_for_a_missing_one() -> None:
    """``Path.exists`` does, unlike ``path_exists``. These modules ask for nftables tables."""
    callers = {path.name for path in SOURCE.rglob("*.py") if ".exists()" in path.read_text()}
    assert callers == {"owned_table.py", "gwbridge_isolation.py", "migration.py", "node_routes.py"}
