"""Work for all endpoints does not wait for a container that waits for an address."""

import asyncio

from tulle.host.containers.bridge_endpoints import Veths
from tulle.host.containers.veth import VethConfig
from tulle.networks.endpoints import Container, Endpoint
from tulle.networks.network import SHARED


async def test_a_busy_container_follows_later() -> None:
    veths, done = Veths(VethConfig("tulle")), list[str]()

    async def work(endpoint: Endpoint) -> None:
        done.append(endpoint.veth)

    for name in ("busy", "ended", "free"):
        veths.endpoints.put(Endpoint(Container(name, "", name), SHARED, (), "", "eth0", f"tl{name}", 7))
    async with veths.locks.of("busy"), veths.locks.of("ended"):
        await veths.each(["tlbusy", "tlended", "tlfree"], work)
        assert done == ["tlfree"]
        veths.endpoints.remove("tlended")
    async with asyncio.timeout(20):
        await veths.finish()
    assert done == ["tlfree", "tlbusy"]
