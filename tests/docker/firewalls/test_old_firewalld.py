"""A container with ``ports`` beside a firewalld before 2.2, whose zones tulle leaves alone."""

from lab import Lab, firewalls, wait_until
from lab.engines import Engine
from testlib.advice import followed
from testlib.boxes import exchange, start
from tulle.problems import Code


def test_the_advised_zone_opens_host_services(lab: Lab) -> None:
    engine = Engine(lab)
    host, programs = engine.host, firewalls.unpack()
    firewalls.start_firewalld(host, programs)
    engine.start()
    host.launch()
    engine.wait_network()
    box = start(engine, "tulle", "-p", "80")
    gateway = box.ip("route show default").split()[2]

    def reaches_host() -> bool:
        return bool(exchange(box, (gateway, 99), host, ("", 99)))

    with followed(Code.HOST_SERVICES_BLOCKED, host.report) as advice:
        assert not reaches_host()
        advice.run(lambda line: firewalls.firewall_cmd(host, programs, *line.split()[1:]), "firewall-cmd")
    wait_until(reaches_host)
