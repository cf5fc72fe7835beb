"""Commands as automation runs them: twice, and with JSON that says whether they changed something."""

import shlex

from lab import Host, Lab, wait_until
from testlib.problem_codes import provoked
from tulle.problems import Code


def modifies(host: Host, line: str) -> bool:
    modified: bool = host.json(*shlex.split(line))["modified"]
    return modified


def twice(host: Host, line: str) -> list[bool]:
    return [modifies(host, line), modifies(host, line)]


def test_init_and_join_can_be_repeated(lab: Lab) -> None:
    first, second = lab.make_hosts(2)
    init = "init --if-needed --mtu 1300 --trusted-subnets 10.98.0.0/24 --trusted-subnets 10.99.0.0/24"
    try:
        assert twice(first, init) == [True, False]
        assert not modifies(first, "init --if-needed --trusted-subnets '10.99.0.0/24 10.98.0.0/24'")
        assert "--mtu=1400" in first.refuses("init", "--if-needed", "--mtu", "1400").stderr
        join = f"{first.tulle('host', 'invite').removeprefix('tulle')} --if-needed"
        assert twice(second, join) == [True, False]
        assert "--port=7000" in second.refuses(*shlex.split(join), "--port", "7000").stderr
        wait_until(lambda: len(second.json("report")["Members"]) == 2, 60, "the members are known")
        assert modifies(first, "daemon stop")
        assert not modifies(second, join), "even while that peer is down"
        assert twice(second, "cluster leave --force") == [True, False]
    finally:
        for host in (second, first):
            host.tulle("cluster", "leave", "--force")


def test_only_the_first_run_modifies(lab: Lab) -> None:
    (host,) = lab.cluster(1)
    web = host.container("web").reference
    for line in (
        "network create --if-needed --default-deny --ipv4-only shop",
        f"container attach {web}",
        f"policy add {web} db:80",
        f"policy reset {web}",
        "dns add -h printer 192.0.2.80",
        "port add 8080:80 absent",
        "port add 8080:81 absent",
        f"gateway add 192.168.8.0/24 {host.short}",
        "drain",
        "daemon expose",
        "daemon expose --without-masquerade",
        f"container detach {web}",
    ):
        assert twice(host, line) == [True, False], line
    said = host.refuses("network", "create", "--if-needed", "--ipv4-only", "shop").stderr
    assert "exists, but differs in --default-deny;" in said


def test_an_expelled_host_is_not_taken_for_a_member(lab: Lab) -> None:
    one, two = lab.cluster(2, "--password", "correct horse")
    wait_until(lambda: two.short in one.view("members"), what="its name is known")
    one.tulle("host", "revoke", two.short)
    wait_until(lambda: "was revoked" in two.view("connections"), what="it is refused")
    wait_until(lambda: "was revoked by" in provoked(Code.NOT_A_MEMBER, two.report()))
    join = shlex.split(one.tulle("host", "invite"))[1:]
    assert "was revoked" in two.refuses(*join, "--if-needed").stderr
    assert "was expelled" in two.refuses("init", "--if-needed").stderr

    stranger = lab.host()
    stranger.launch("--password", "battery staple")
    assert "was revoked" in two.refuses(*shlex.split(stranger.tulle("host", "invite"))[1:]).stderr


def test_a_refusal_is_reported_during_the_next_handshake(lab: Lab) -> None:
    one, two = lab.make_hosts(2)
    one.launch("--password", "correct horse")
    two.launch("--password", "battery staple", one)

    def failures(with_handshake: bool) -> set[str]:
        connections = two.report()["Router"]["Connections"]
        if with_handshake != any(connection["State"] == "connecting" for connection in connections):
            return set()
        return {connection.get("Failure", "") for connection in connections}

    wait_until(lambda: "rejected" in failures(with_handshake=False), what="it is refused")
    one.freeze()
    try:
        assert "rejected" in wait_until(lambda: failures(with_handshake=True), what="it tries again")
    finally:
        one.thaw()
