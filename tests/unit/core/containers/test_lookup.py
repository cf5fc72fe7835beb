"""Which DNS names mean a container, and why a container is not found."""

from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from testlib.stand_ins import UNUSED, async_raising, async_returning
from tulle.core.containers.lookup import ContainerLookup, NotAttachable, begins_name, has_name
from tulle.errors import UserError
from tulle.networks.endpoints import Endpoints
from tulle.trace.facts import Found


@pytest.mark.parametrize(
    ("text", "name", "network", "expected"),
    [
        ("web", "web.tulle.internal.", "", True),
        ("WEB.tulle.internal", "web.tulle.internal.", "", True),
        ("web", "web.1.tulle.internal.", "", False),
        ("web.1", "web.1.tulle.internal.", "", True),
        ("web", "_unhealthy.web.tulle.internal.", "", True),
        ("db", "db.my-shop.tulle.internal.", "my shop", True),
        ("db.my-shop", "db.my-shop.tulle.internal.", "my shop", True),
        ("db", "db.my-shop.tulle.internal.", "", False),
    ],
)
def test_a_name_may_be_short(text: str, name: str, network: str, expected: bool) -> None:
    assert has_name(["other.tulle.internal.", name], text, "tulle.internal.", network) is expected


def test_a_name_in_another_domain_matches_too() -> None:
    names = ["db.company.test.", "_unhealthy.api.company.test."]
    assert begins_name(names, "db")
    assert begins_name(names, "DB.company.test")
    assert begins_name(names, "api")
    assert not begins_name(names, "company")
    assert not begins_name(names, "d")


@pytest.mark.parametrize(
    ("error", "expected"),
    [
        (NotAttachable("web", "does not run", "start it"), Found(problem="does not run", advice="start it")),
        (
            NotAttachable("owner", "does not run", "start it"),
            Found(problem="owner does not run", advice="start it"),
        ),
        (UserError("web is locked; code 7"), Found(problem="web is locked; code 7")),
    ],
)
async def test_advice_comes_from_the_fields_of_an_error(error: UserError, expected: Found) -> None:
    docker = SimpleNamespace(network_of=async_raising(error))
    no_containers = async_returning([])
    lookup = ContainerLookup(Mock(), Mock(ipam=None), Endpoints(), no_containers, UNUSED, docker)
    assert await lookup.find("web") == expected
