"""What ``scripts/stress operations`` expects of installed hosts after tulle commands."""

from stress.operations.history import History, shrink
from stress.operations.installed.effects import Effects


def after(*commands: str) -> Effects:
    effects = Effects()
    for command in commands:
        host, *arguments = command.split()
        effects.note(host, arguments)
    return effects


def test_the_address_that_either_host_specified_last_is_preferred() -> None:
    private, public = "h2 host connect 10.0.0.1", "h1 host connect 198.51.100.2"
    assert after(private, public).preferred == "198.51.100.2"
    assert after(public, private, "h3 host connect 198.51.100.1").preferred == "10.0.0.1"
    assert after(public, "h3 host forget 198.51.100.2").preferred == "198.51.100.2"
    assert after(private, "h2 host forget 10.0.0.1").preferred == ""


def test_an_address_stays_forgotten_until_it_is_specified_again() -> None:
    assert after("h2 host forget 10.0.0.1").forgotten["h2"] == {"10.0.0.1"}
    assert not after("h2 host forget 10.0.0.1", "h2 host connect 10.0.0.1").forgotten["h2"]


def test_an_option_closes_a_port_only_on_its_host() -> None:
    effects = after("h1 port add 8006:80 c1", "h2 set --published-ports 8001-8005")
    assert [effects.opens(host, 8006) for host in ("h1", "h2")] == [True, False]
    assert not after("h1 port add 8006:80 c1", "h3 port rm 8006").opens("h1", 8006)


def test_a_leaving_host_takes_its_records_but_not_its_ports() -> None:
    effects = after("h1 dns add -h printer 192.0.2.9", "h1 port add 8005:80 c1", "h2 drain h1")
    effects.drop_state("h1")
    assert (effects.records, effects.drained, effects.ports) == ({"printer": set()}, set(), {8005: "c1"})


def test_shrinking_keeps_the_kind_of_cluster() -> None:
    *_, smallest = shrink(History.parse("cluster installed kernel-path\nh1 leave"), lambda _: True)
    assert smallest.variants == ("installed",)
