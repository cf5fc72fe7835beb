"""A host with as many containers as Linux allows on one bridge."""

import errno

from tulle.host.containers.veth import refused
from tulle.networks.endpoints import Container


def test_the_limit_is_reported() -> None:
    error = refused(Container("netns:web", "4:1", "netns:web"), OSError(errno.EXFULL, "Exchange full"))
    assert "1,023 ports" in str(error)
    assert "Exchange" not in str(error)
