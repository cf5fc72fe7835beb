"""Docker inserts the rules of each new bridge before tulle's rules."""

from lab import Lab, wait_until
from lab.engines import joined_engines


def test_a_new_bridge_is_not_logged_as_a_repair(lab: Lab) -> None:
    (engine,) = joined_engines(lab, 1)
    host = engine.host

    def is_in_place() -> bool:
        _policy, _user_chain, first, *_ = host.run("iptables", "-S", "FORWARD").stdout.splitlines()
        return "tulle" in first

    host.stop()
    host.run("iptables", "-P", "FORWARD", "DROP")
    host.relaunch()
    for name in ("one", "two", "three"):
        engine.docker("network", "create", name)
        wait_until(is_in_place, what="tulle's rules are first again")
    assert "restored what" not in host.log.read_text()
