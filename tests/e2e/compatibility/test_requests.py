"""This version and the previous release respond to each other's requests."""

from e2e.releases import released_host
from lab import Lab, wait_until
from lab.reach import Echo


def test_commands_that_ask_other_hosts_work_in_both_directions(lab: Lab) -> None:
    hosts = current, previous = lab.host(), released_host(lab)
    current.launch()
    previous.launch(current)
    lab.wait_connected(hosts)
    boxes = {host: host.container(f"web-{host.short}") for host in hosts}
    for host, box in boxes.items():
        host.attach(box, "--hostname", f"web-{host.short}", "--allow", "web-h1, web-h2")
    for caller, other in (hosts, hosts[::-1]):
        wait_until(lambda: caller.knows(f"web-{other.short}"))  # noqa: B023
        with Echo(boxes[other], 80):
            wait_until(lambda: caller.tulle("trace", f"web-{caller.short}", f"web-{other.short}:80"))  # noqa: B023
        assert f"web-{other.short}  " in caller.tulle("policy", "ls")
        assert other.short in caller.tulle("top", "--json")
        assert caller.json("drain")["unconfirmed"] == {}
        assert caller.json("drain", "--undo")["unconfirmed"] == {}
        caller.invite()
        token = caller.json("token", "ls")["tokens"][0]["id"]
        assert caller.try_tulle("token", "rm", token).stderr == ""
        caller.tulle("network", "create", f"of-{caller.short}")
