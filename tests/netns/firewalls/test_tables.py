"""``OwnTables`` restores wanted tables, and removes stale ones, but never before their owner has started."""

from lab.namespace import Namespace
from netns.support import Run
from tulle.host.firewall.tables import CLIENTS, OVERLAPS, PUBLISHED, OwnTables
from tulle.host.nftables import nft
from tulle.host.nftables.expressions import ACCEPT
from tulle.host.nftables.owned_table import Table


def commands(table: Table) -> list[nft.Command]:
    return table.commands([nft.Chain("chain")], [("chain", "", [ACCEPT])])


async def reconcile(own_tables: OwnTables) -> set[str]:
    """The tables that exist afterwards."""
    for difference in await own_tables.differences(complete=True):
        await difference.restore()
    return set(nft.table_names())


def test_an_inherited_table_stays_until_its_owner_decides(host: Namespace, run: Run) -> None:
    async def scenario() -> None:
        nft.apply_here([*commands(PUBLISHED), *commands(CLIENTS)])
        own_tables = OwnTables()
        await own_tables.start(takes_over=True)
        assert await reconcile(own_tables) == {PUBLISHED.name, CLIENTS.name}
        published = own_tables.own(PUBLISHED)
        await own_tables.owners_started()
        assert await reconcile(own_tables) == {PUBLISHED.name}
        await published.want([])
        nft.apply_here(commands(PUBLISHED))  # a saved ruleset
        assert await reconcile(own_tables) == set()

    run(scenario())


def test_a_wanted_table_is_restored(host: Namespace, run: Run) -> None:
    async def scenario() -> None:
        nft.apply_here(commands(PUBLISHED))
        own_tables = OwnTables()
        await own_tables.start(takes_over=False)
        await own_tables.own(OVERLAPS).want(commands(OVERLAPS))
        OVERLAPS.remove()
        assert await reconcile(own_tables) == {OVERLAPS.name}
        assert await own_tables.differences(complete=True) == []

    run(scenario())
