"""A label's port outlasts a crash of the backend's daemon, even while Docker does not respond."""

from contextlib import ExitStack
from http.client import HTTPConnection

from lab import Lab, wait_until
from lab.engines import IMAGE, joined_engines

SERVE = "sh", "-c", "touch /index.html; exec httpd -f -p 8080 -h /"


def test_a_port_outlasts_a_crash_right_after_the_start_of_its_backend(lab: Lab) -> None:
    one, two = joined_engines(lab, 2)

    def is_served() -> bool:
        connection = HTTPConnection(str(one.host.address), 8443, timeout=10)
        try:
            connection.request("GET", "/index.html")
            return connection.getresponse().status == 200
        except OSError:
            return False
        finally:
            connection.close()

    def is_served_after(name: str) -> bool:
        return bool(one.host.knows(name)) and one.host.inside(is_served)

    two.docker("network", "create", "--driver", "tulle", "shop")
    two.docker("run", "-d", "--network=shop", "--label=tulle.publish=8443:8080", IMAGE, *SERVE)
    wait_until(lambda: one.host.inside(is_served), what="the port is open")
    two.host.kill()
    with ExitStack() as frozen:  # Docker cannot describe the container again
        two.freeze()
        frozen.callback(two.thaw)
        two.host.relaunch()
        two.host.attach(two.host.container("first"), "--hostname", "first")
        wait_until(lambda: is_served_after("first"), what="the port, after the new daemon's gossip")
        assert "8080" in one.host.tulle("port", "ls")
    two.wait_network()
    two.run("second", options=["--network=tulle"])
    wait_until(lambda: is_served_after("second"), what="the port, after Docker has responded")
