"""Full kernel tables are reported while packets are lost, and no longer."""

from pathlib import Path

from testlib.problem_codes import provoked_alone
from tulle.host.probes.full_tables import SHOWN_FOR, FullTables
from tulle.problems import Code

ARP = "entries  allocs   table_fulls\n0000006b 000061b0 {:08x}\n0000006b 00000001 {:08x}\n"


def test_packets_that_are_lost_from_now_on_are_reported_for_a_while(tmp_path: Path) -> None:
    statistics = tmp_path / "arp_cache"
    statistics.write_text(ARP.format(7, 1))
    tables = FullTables(tmp_path)
    tables.check(0.0)
    assert tables.problems() == [], "what happened before the start is over"
    statistics.write_text(ARP.format(7, 17))
    tables.check(2.0)
    problem = provoked_alone(Code.KERNEL_TABLE_FULL, tables.problems())
    assert "neighbour table is full" in problem
    assert "net.ipv4.neigh.default.gc_thresh3" in problem
    tables.check(2.0 + SHOWN_FOR - 1)
    assert tables.has_overflow()
    assert list(map(str, tables.problems())) == [problem]
    tables.check(2.0 + SHOWN_FOR)
    assert tables.problems() == []
    assert not tables.has_overflow()


def test_kernels_without_statistics_have_no_problem(tmp_path: Path) -> None:
    tables = FullTables(tmp_path)
    (tmp_path / "nf_conntrack").write_text("")
    (tmp_path / "arp_cache").write_text("entries\n00000001\n")
    tables.check(0.0)
    assert tables.problems() == []


def test_this_kernel_has_the_counters() -> None:
    """Only the first namespace has those of the neighbour table."""
    header = Path("/proc/net/stat/arp_cache").read_text().splitlines()[0]
    assert "table_fulls" in header.split()


def test_a_higher_limit_ends_the_problem(tmp_path: Path) -> None:
    limit = tmp_path / "net/ipv4/neigh/default/gc_thresh3"
    limit.parent.mkdir(parents=True)
    limit.write_text("1024")
    tables = FullTables(tmp_path, tmp_path)
    (tmp_path / "arp_cache").write_text(ARP.format(7, 1))
    tables.check(0.0)
    tables.check(1.0)
    assert tables.problems()
    limit.write_text("4096")
    tables.check(2.0)
    assert tables.problems() == []


def test_a_race_between_two_packets_is_no_full_table(tmp_path: Path) -> None:
    tables = FullTables(tmp_path)
    for drops, is_full in (1, False), (2, True):
        (tmp_path / "nf_conntrack").write_text(f"entries insert_failed drop\n00000010 00000001 {drops:08x}\n")
        tables.check(0.0)
        assert bool(tables.problems()) == is_full
