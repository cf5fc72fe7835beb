"""The tables, compared to the letter with what they should look like.

``UPDATE_GOLDEN=1 pytest ...`` writes the files anew; read the difference before committing it.
"""

import os

import msgspec
import pytest

from report.reports import DATA, recorded, troubled, with_hosts, with_problems
from tulle.report import tables as status_tables
from tulle.report.schema import ConnectionAttrs, ConnectionReport, MemberReport, Report, Traffic

REPORTS = {
    "three-peers": lambda: recorded("three-peers"),
    "peer-dead": lambda: recorded("peer-dead"),
    "encrypted": lambda: recorded("encrypted"),
    "troubled": troubled,
}


def everything(report: Report) -> str:
    tables = {
        "summary": status_tables.status,
        **status_tables.TABLES,
        "ps": lambda report: status_tables.ps(report.containers),
    }
    return "".join(f"--- {name}\n{show(report)}" for name, show in tables.items())


@pytest.mark.parametrize("name", list(REPORTS))
def test_tables_look_as_they_should(name: str) -> None:
    golden = DATA / f"tables-{name}.txt"
    text = everything(REPORTS[name]())
    if os.environ.get("UPDATE_GOLDEN"):
        golden.write_text(text)
    assert text == golden.read_text()


@pytest.mark.parametrize("name", list(REPORTS))
def test_no_line_ends_in_white_space(name: str) -> None:
    assert all(line == line.rstrip() for line in everything(REPORTS[name]()).splitlines())


def test_a_connection_that_carried_nothing_says_nothing_of_it() -> None:
    report = troubled()
    quiet = [msgspec.structs.replace(one, traffic=Traffic()) for one in report.router.connections]
    router = msgspec.structs.replace(report.router, connections=quiet)
    assert "sent=" not in status_tables.connections(msgspec.structs.replace(report, router=router))


def test_a_peer_refused_for_its_address_range_is_in_the_views() -> None:
    report = recorded("three-peers")
    assert report.ipam is not None
    text = "<-10.0.0.9:40000: its address range is 10.40.0.0/16 but ours is 10.32.0.0/12"
    told = msgspec.structs.replace(report, ipam=msgspec.structs.replace(report.ipam, incompatible=[text]))
    assert f"refused: {text}" in status_tables.ipam(told)
    assert f" * {text}" in status_tables.status(with_problems(told))


@pytest.mark.parametrize(
    ("path", "line"), [("kernel", "kernel: why"), ("user space", "user space (slower): why")]
)
def test_the_status_says_what_the_kernel_lacks(path: str, line: str) -> None:
    report = recorded("three-peers")
    router = msgspec.structs.replace(report.router, data_path=path, data_path_reason="why", connections=[])
    assert f"DataPath: {line}\n" in status_tables.status(msgspec.structs.replace(report, router=router))


@pytest.mark.parametrize(
    ("transports", "line"),
    [
        (["fastdp", "wireguard"], "kernel"),
        (["sleeve", "wireguard"], "sleeve (slower) to 1 of 2 hosts, else kernel"),
        (["sleeve", "sleeve"], "sleeve (slower) between hosts, kernel within this host"),
    ],
)
def test_the_data_path_includes_the_sleeve(transports: list[str], line: str) -> None:
    report = recorded("three-peers")
    connections = [
        msgspec.structs.replace(connection, attrs=msgspec.structs.replace(connection.attrs, name=name))
        for connection, name in zip(report.router.connections, transports, strict=True)
    ]
    router = msgspec.structs.replace(report.router, connections=connections)
    assert f"DataPath: {line}\n" in status_tables.status(msgspec.structs.replace(report, router=router))


def test_parts_that_are_off_say_so() -> None:
    report = msgspec.structs.replace(recorded("three-peers"), ipam=None, dns=None)
    assert "Service: ipam" not in status_tables.status(report)
    assert "Service: dns" not in status_tables.status(report)
    assert (
        status_tables.ipam(report)
        == "address allocation is turned off (launched with an empty --ipalloc-range)\n"
    )
    assert status_tables.dns(report) == "the DNS server is turned off (launched with --no-dns)\n"


@pytest.mark.parametrize(
    ("count", "text"),
    [
        (0, "0B"),
        (999, "999B"),
        (1000, "1kB"),
        (1234, "1.23kB"),
        (999_400, "999kB"),
        (999_600, "1MB"),
        (12_345_678_901, "12.3GB"),
        (5_000_000_000_000_000, "5000TB"),
    ],
)
def test_sizes_have_three_digits(count: int, text: str) -> None:
    assert status_tables.size(count) == text


@pytest.mark.parametrize(
    ("share", "text"),
    [(0.0, "0%"), (0.00004, "0%"), (0.00131, "0.13%"), (0.02, "2%"), (0.117, "12%"), (1.0, "100%")],
)
def test_shares_have_two_digits(share: float, text: str) -> None:
    assert status_tables.percentage(share) == text


def test_a_connection_shows_its_path_quality_and_what_blocks_a_better_transport() -> None:
    attrs = ConnectionAttrs(
        name="sleeve", mtu=1376, path_mtu=1492, rtt=1460.2, loss=0.012, reason="fastdp: no answer"
    )
    one = ConnectionReport(
        address="10.0.0.2:6783", outbound=True, state="established", info="sleeve x(h2)", attrs=attrs
    )
    report = recorded("three-peers")
    router = msgspec.structs.replace(report.router, connections=[one])
    (line,) = status_tables.connections(msgspec.structs.replace(report, router=router)).splitlines()
    assert line.split("established ")[1].lstrip() == (
        "sleeve x(h2) mtu=1376 path-mtu=1492 rtt=1460ms loss=1.2% (fastdp: no answer)"
    )


def test_the_first_line_counts_hosts_and_containers() -> None:
    report = recorded("three-peers")
    assert status_tables.status(report).startswith(
        "3 hosts connected, 0 containers attached here, no problems\n"
    )
    away = msgspec.structs.replace(report.router, peers=report.router.peers[:2])
    partly = msgspec.structs.replace(report, router=away)
    assert status_tables.status(with_hosts(partly)).startswith("2 of 3 hosts")
    revoked = MemberReport(name=report.router.peers[2].name, nick_name="h3", key="", state="revoked")
    without = msgspec.structs.replace(partly, members=[revoked])
    assert status_tables.status(with_hosts(without)).startswith("2 hosts connected")
    alone = msgspec.structs.replace(report.router, peers=report.router.peers[:1])
    lonely = msgspec.structs.replace(report, router=alone, ipam=None)
    assert status_tables.status(with_hosts(lonely)).startswith("no other hosts, ")
