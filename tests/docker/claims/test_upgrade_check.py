"""The upgrade checks list the copies of a claimed service on an ephemeral host with the previous release."""

from released_engines import ReleasedEngineHost
from shop_services import create_network, start_db, start_web, wait_owners

from e2e.releases import unpack_release
from lab import Lab, wait_until
from lab.engines import Engine
from testlib.upgrade_checks import losses


def test_a_copy_on_an_ephemeral_host_is_listed(lab: Lab) -> None:
    owner, worker = both = [Engine(lab, kind=ReleasedEngineHost) for _ in range(2)]
    for engine in both:
        unpack_release(engine.host)
        engine.start()
    owner.host.launch()
    invited = wait_until(lambda: owner.host.json("host", "invite", "--reusable", "--ephemeral"), 60)
    worker.host.begin_launch(owner.host, token=invited["invitation"])
    worker.host.wait_ready()
    create_network("shop", owner, worker)
    start_db(owner, "shop")
    wait_owners(both, "shop", owner)
    start_web(worker, "shop")
    start_db(worker, "shop")
    assert isinstance(owner.host, ReleasedEngineHost)
    assert isinstance(worker.host, ReleasedEngineHost)
    (loss,) = wait_until(lambda: losses(worker.host), 60, interval=1)
    assert loss.startswith(
        f"shop-db-1 would be cut off, because the data of its service is on {owner.host.short}"
    )
    assert losses(owner.host) == []
