import pytest

from tulle.errors import StorageError
from tulle.runtimes.docker.client import EngineRefused
from tulle.runtimes.docker.plugin.networks.network_problems import unusable_network
from tulle.runtimes.docker.plugin.socket.responder import NOT_READY


@pytest.mark.parametrize(
    ("error", "advises_removal"),
    [
        (EngineRefused("Pool overlaps with other one on this address space", 403), True),
        (EngineRefused(f"NetworkDriver.CreateNetwork: the disk is full {NOT_READY}", 500), False),
        (StorageError("the disk is full"), False),
    ],
)
def test_a_full_disk_is_no_reason_to_remove_a_network(error: Exception, advises_removal: bool) -> None:
    remedy = unusable_network("shop", error, remedy="remove it").remedy
    assert remedy, "or the catalog's remedy applies, which is a removal too"
    assert ("remove" in remedy) == advises_removal
