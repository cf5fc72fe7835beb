"""Which of tulle's nftables tables outlast a restart and ``cluster leave``."""

import pytest

from lab import Host, Lab, wait_until
from tulle.host.firewall import tables
from tulle.host.nftables.owned_table import Table

ADMINISTRATORS = "table inet tulle-admin"


def listed(host: Host) -> set[str]:
    return set(host.run("nft", "list", "tables").stdout.splitlines())


def as_listed(table: Table) -> str:
    return f"table {table.family} {table.name.replace('*', 'tl1')}"


@pytest.mark.parametrize("has_daemon", [True, False], ids=["with a daemon", "without a daemon"])
def test_leaving_removes_all_declared_tables(lab: Lab, has_daemon: bool) -> None:
    (host,) = lab.cluster(1)
    host.attach(host.container("web"), "--hostname", "web")
    host.tulle("port", "add", "8443:8080", "web")
    if not has_daemon:
        host.kill()
    host.nft("\n".join([ADMINISTRATORS, *map(as_listed, tables.DECLARED)]))
    host.tulle("cluster", "leave", "--force")
    wait_until(lambda: listed(host) == {ADMINISTRATORS}, what="only the administrator's table is left")


def test_the_tables_of_docker_gwbridge_stay_as_long_as_that_bridge(lab: Lab) -> None:
    (host,) = lab.cluster(1)
    host.ip("link add docker_gwbridge type bridge")
    kept = set(map(as_listed, tables.GWBRIDGE.values()))
    host.nft("\n".join(kept))
    host.tulle("cluster", "leave", "--force")
    host.wait_for_exit()
    assert listed(host) == kept


def test_a_new_daemon_removes_inherited_tables_without_an_owner(lab: Lab) -> None:
    (host,) = lab.cluster(1)
    host.kill()
    host.nft("\n".join(map(as_listed, [tables.NODES, tables.MIGRATION, *tables.CONTAINER_PORTS.values()])))
    host.relaunch()
    stale = "tulle-nodes", "tulle-migration", "tulle-ports-tl1"
    wait_until(lambda: not any(table.endswith(stale) for table in listed(host)), what="they are removed")
