"""All commands find a container in the same way: by name, or else by an ID prefix of at least four digits."""

import pytest

from lab import wait_until
from lab.engines import IMAGE, Engine

pytestmark = [pytest.mark.gate, pytest.mark.slow]


def test_a_name_takes_precedence_over_an_id_prefix(joined: list[Engine]) -> None:
    one, two = joined
    host, body = one.host, {"Image": IMAGE, "Cmd": ["sleep", "1000"], "StopSignal": "KILL"}
    while not (mail := one.api("POST", "/containers/create?name=mail", body)[1]["Id"])[0].isalpha():
        one.api("DELETE", f"/containers/{mail}")
    one.docker("start", "mail")
    assert host.try_tulle("container", "attach", mail[:3]).returncode == 1
    host.tulle("container", "attach", mail[:4])
    assert host.try_tulle("policy", "add", mail[:3], "web").returncode == 1
    assert host.try_tulle("container", "detach", mail[:3]).returncode == 1
    assert "mail" not in host.try_tulle("trace", host.short, mail[:3]).stdout
    host.tulle("policy", "add", mail[:4], "cache")
    assert "mail" in host.tulle("policy", "ls")
    assert "mail" in host.try_tulle("trace", host.short, mail[:4]).stdout

    here, far, stopped = mail[:4], mail[:5], mail[:6]
    one.run("database", options=["--hostname", here])
    host.tulle("container", "attach", "database")
    host.tulle("container", "detach", here)
    assert "tulle0" not in one.inside("database", "ip", "address")

    two.run("remote", options=["--network", "tulle", "--network-alias", far])
    wait_until(lambda: host.knows(far), what="the name arrives")
    assert "no container on this host" in host.try_tulle("container", "detach", far).stderr
    assert "change its rules there" in host.try_tulle("policy", "add", far, "web").stderr
    assert "mail" not in host.try_tulle("trace", host.short, far).stdout

    one.docker("create", "--name", stopped, IMAGE, "true")
    assert host.try_tulle("policy", "add", stopped, "web").returncode == 1
    assert "web" not in host.tulle("policy", "ls")
    assert "tulle0" in one.inside("mail", "ip", "address")
