"""A running container gets another address, as after `tulle join`."""

from ipaddress import IPv4Interface

from core.containers.containers_rig import BOX, Rig, rig
from tulle.core.requests import Published
from tulle.networks.network import SHARED

__all__ = ["rig"]


async def test_its_ports_follow_at_once(rig: Rig) -> None:
    """The former address belongs to a container of another host."""
    (former,) = await rig.attach(published=(Published(80, 8080),))
    new = await rig.containers.replace_address(BOX, SHARED, former, IPv4Interface("10.32.0.99/12"))
    assert list(rig.published.targets.values()) == [new]
