"""``tulle status`` on any host shows the problems of all hosts."""

import os
import signal
from typing import Any

from e2e.releases import PREVIOUS_RELEASE, released_host
from lab import Lab, wait_until
from testlib.health import assert_healthy


def test_the_problems_of_other_hosts_and_a_hanging_host(lab: Lab) -> None:
    one, two, three = lab.cluster(3)
    two.tulle("port", "add", "8080", "web:80")
    two.attach(two.container("web"), "--hostname", "web")
    three.start("busybox", "httpd", "-f", "-p", "8080")
    wait_until(lambda: " * h3: port 8080/tcp" in one.tulle("status"), 90, interval=0.5)
    assert_healthy(one)

    def json_has_it() -> None:
        status = one.json("status")
        (problem,) = (each for each in status["Cluster"]["Problems"] if each["Code"] == "port-unavailable")
        assert problem["ReportedBy"] == [three.report()["Router"]["Name"]]
        assert "port-unavailable" not in str(status["Problems"])

    wait_until(lambda: json_has_it() or True)

    two.tulle("drain")
    wait_until(lambda: " * h1, h2, h3: h2 is drained" in one.tulle("status"))
    assert one.tulle("status").count("[host-drained]") == 1

    daemon = three.report()["Pid"]
    os.kill(daemon, signal.SIGSTOP)
    try:
        text = one.tulle("status")
    finally:
        os.kill(daemon, signal.SIGCONT)
    assert "h3" in text.partition("No response from")[2].partition("\n")[0] or "[daemon-hung]" in text


def test_a_half_upgraded_cluster(lab: Lab) -> None:
    new, old = lab.host(), released_host(lab, PREVIOUS_RELEASE)
    lab.form_cluster([old, new])
    new.tulle("port", "add", "8080", "web:80")
    new.attach(new.container("web"), "--hostname", "web")
    old.start("busybox", "httpd", "-f", "-p", "8080")
    wait_until(lambda: f" * {old.short}: port 8080/tcp" in new.tulle("status"), 90, interval=0.5)
    wait_until(
        lambda: [host["containers"] is not None for host in old.json("host", "ls")["hosts"]] == [True] * 2
    )


def test_the_containers_of_a_lost_host_stay_listed_until_its_removal(lab: Lab) -> None:
    one, two = lab.cluster(2)
    one.tulle("network", "create", "shop")
    wait_until(lambda: two.http("GET", "/networks/shop")[0] == 200)
    two.attach(two.container("ledger"), "--hostname", "ledger")
    two.attach(two.container("db"), "--network", "shop", "--hostname", "db")

    def listed() -> dict[str, Any]:
        return {row["id"]: row for row in one.json("container", "ls", "--all-hosts")["containers"]}

    before = wait_until(lambda: len(rows := listed()) == 2 and rows)
    assert sorted(one.tulle("container", "ls", "-aq").split()) == sorted(before)
    # A later name of the same host shows that the gossip has arrived.
    two.tulle("dns", "add", "later", "192.0.2.1")
    wait_until(lambda: one.knows("later"))
    lab.partition([one], [two])
    marks = {"state": "last known", "reason": "host unreachable"}
    expected = {ident: row | marks for ident, row in before.items()}

    def are_marked() -> bool:
        assert {ident: row for ident, row in listed().items() if ident in before} == expected
        return True

    wait_until(are_marked, 40, interval=1)

    one.stop()
    one.launch()
    assert one.tulle("container", "ls", "--all-hosts").count("last known (host unreachable)") == 2
    names = "last known containers: " + ", ".join(sorted(row["name"] for row in before.values()))
    assert names in one.refuses("host", "rm", "h2").stderr
    assert names in one.tulle("host", "rm", "--force", "h2")
    wait_until(lambda: not listed())
