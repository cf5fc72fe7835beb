"""nftables transactions where the socket buffers cannot exceed net.core.wmem_max and rmem_max."""

import subprocess
import sys
from pathlib import Path

import pytest

from tulle.host.nftables import nft
from tulle.host.nftables.expressions import ACCEPT
from tulle.host.nftables.owned_table import OwnedTable, Table


def limit(name: str) -> int:
    return 2 * int(Path("/proc/sys/net/core", name).read_text())


def rules(count: int) -> list[nft.Rule]:
    return [("chain", "x" * 100, [ACCEPT])] * count


def change_a_table() -> None:
    table = OwnedTable(Table("inet", "test"))
    table.write(nft.whole_table("test", [nft.Chain("chain")], rules(1)))
    assert table.change_rules((), rules(2))
    assert not table.change_rules((), rules(limit("rmem_max") // 8000)), "the table must be written instead"
    with pytest.raises(OSError, match=r"raise the sysctl net\.core\.wmem_max on its host"):
        nft.send(nft.encode(nft.contents("test", (), rules(1))) * (limit("wmem_max") // 100))
    assert sum(table.comments().values()) == 3


@pytest.mark.slow
def test_large_transactions_fail_safely() -> None:
    subprocess.run(["unshare", "--map-root-user", "--net", sys.executable, __file__], check=True)


if __name__ == "__main__":
    change_a_table()
