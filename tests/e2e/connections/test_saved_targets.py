"""``host connect`` and ``host forget`` outlast a restart with the same peers, as a supervisor makes it."""

import pytest
from reported import saved_peers

from lab import Lab, Mode, wait_until
from lab.host import Host


def uses(host: Host, ip: str) -> bool:
    connections = host.report()["Router"]["Connections"]
    return any(
        found["State"] == "established" and found["Address"].startswith(f"{ip}:") for found in connections
    )


def test_the_chosen_underlay_stays(lab: Lab) -> None:
    """Even against the address with which the other host was launched."""
    one, two = lab.make_hosts(2)
    one.ip(f"link add private type veth peer name private netns {two.name}")
    for number, host in enumerate((one, two), 1):
        host.ip(f"address add 10.0.0.{number}/24 dev private", "link set private up")
    one.launch()
    two.launch(one, two)
    lab.wait_connected([one, two])
    one.tulle("host", "connect", "10.0.0.2")
    two.tulle("host", "forget", two.address)
    wait_until(lambda: uses(one, "10.0.0.2"), what="the private network is used")

    for host in (one, two):
        host.stop()
    two.ip("link set private down")  # so the other address is certain to connect first
    for host in (one, two):
        host.relaunch()
    assert one.view("targets").split() == ["10.0.0.2"]
    assert two.view("targets").split() == [str(one.address)]
    wait_until(lambda: uses(one, str(two.address)), what="the other network is used")
    two.ip("link set private up")
    wait_until(lambda: uses(one, "10.0.0.2"), what="the private network is used again")

    two.stop()
    two.tulle("daemon", "run", two.address)  # by a user, who means it
    assert two.view("targets").split() == [str(two.address)]
    two.tulle("daemon", "stop")


@pytest.mark.mode(Mode.BARE)
def test_a_forgotten_host_connects_again_after_its_restart(lab: Lab) -> None:
    one, two = lab.make_hosts(2)
    one.launch()
    two.launch(one)
    web = one.container("web")
    one.attach(web)
    address = two.attach(two.container("db")).ip
    one.stop()
    wait_until(lambda: len(two.report()["Router"]["Peers"]) == 1, what="the first host is lost")
    two.tulle("host", "forget", one.address)
    one.relaunch()
    lab.wait_connected([one, two])
    wait_until(lambda: web.pings(address))


def test_a_host_that_stops_just_after_a_connection_remembers_it(lab: Lab) -> None:
    one, two = lab.make_hosts(2)
    one.launch()
    two.launch()
    two.http("POST", f"/connect?peer={one.address}")
    wait_until(lambda: len(one.report()["Router"]["Peers"]) == 2, what="they are connected")
    one.stop()
    assert saved_peers(one) == 1
