"""The default DNS names of containers."""

import pytest

from tulle.errors import UserError
from tulle.runtimes.docker.client import Config, Inspected, State
from tulle.runtimes.docker.lookup import own_name

ID = "0123456789ab" + "c" * 52
DOMAIN = "tulle.internal."


@pytest.mark.parametrize(
    ("name", "hostname", "domainname", "expected"),
    [
        ("/web", ID[:12], "", "web.tulle.internal."),
        ("/compose_web_1", ID[:12], "", "compose_web_1.tulle.internal."),
        ("/web", "", "", "web.tulle.internal."),
        ("/Web.1", "", "", "Web.1.tulle.internal."),
        ("/a.tulle.internal", "", "", "a.tulle.internal."),
        ("/web", "db", "", "db.tulle.internal."),
        ("/web", "db", "tulle.internal", "db.tulle.internal."),
        ("/web", "db.tulle.internal", "", "db.tulle.internal."),
        ("/web", "DB.Tulle.Internal.", "", "DB.Tulle.Internal."),
        ("/web", "a.b.tulle.internal", "", "a.b.tulle.internal."),
        ("/web", "db.example.com", "", "web.tulle.internal."),
        ("/web.1", "db", "example.com", "web.1.tulle.internal."),
        ("/web", "tulle.internal", "", "web.tulle.internal."),
        ("/web", "db.nottulle.internal", "", "web.tulle.internal."),
    ],
)
def test_a_chosen_host_name_comes_before_the_name(
    name: str, hostname: str, domainname: str, expected: str
) -> None:
    container = Inspected(ID, name, State(), Config(hostname=hostname, domainname=domainname))
    assert own_name(container, DOMAIN) == expected


@pytest.mark.parametrize("name", ["/web..1", "/" + "x" * 64])
def test_invalid_dns_names_are_reported(name: str) -> None:
    with pytest.raises(UserError):
        own_name(Inspected(ID, name, State(), Config(hostname=ID[:12])), DOMAIN)
