"""Options that specify an address which the host lacks."""

from lab import Lab, wait_until
from testlib.problem_codes import provoked
from tulle.problems import Code

ADDRESS = "198.18.7.2"
LISTENERS = {
    "--metrics-addr": f"{ADDRESS}:7001",
    "--status-addr": "[2001:db8:7::2]:7002",
    "--http-addr": f"{ADDRESS}:7003",
    "--dns-listen-address": f"{ADDRESS}:7004",
}


def test_a_typo_is_refused_but_a_lost_address_is_awaited(lab: Lab) -> None:
    (host,) = lab.make_hosts(1)
    options = [
        "--host",
        ADDRESS,
        "--insecure-listeners",
        *(word for option in LISTENERS.items() for word in option),
    ]

    def change_addresses(verb: str) -> None:
        host.run("ip", "address", verb, f"{ADDRESS}/32", "dev", "lo")
        host.run("ip", "address", verb, "2001:db8:7::2/128", "dev", "lo", "nodad")

    host.begin_launch(*options)
    assert "no such address; choose another with --host" in host.wait_for_exit()[1]
    change_addresses("add")
    host.launch(*options)
    assert host.json("host", "invite")["peers"] == [ADDRESS]
    assert host.report()["ListenHost"] == ADDRESS

    change_addresses("del")
    assert ADDRESS in provoked(Code.HOST_ADDRESS_MISSING, host.report())
    host.stop()
    host.begin_launch("--metrics-addr", "198.18.7.3:7001")
    assert "no such address; choose another with --metrics-addr" in host.wait_for_exit()[1]
    host.launch(*options)
    reported = provoked(Code.SETTING_UNAPPLIED, host.report())
    assert all(flag in reported for flag in LISTENERS)

    change_addresses("add")
    wait_until(lambda: "has no address" not in host.tulle("status"))
    for port in (6783, 7001, 7003, 7004):
        host.run("bash", "-c", f": </dev/tcp/{ADDRESS}/{port}")


def test_a_lost_host_address_is_the_cause_of_blocked_paths(lab: Lab) -> None:
    one, two = lab.make_hosts(2)
    one.run("ip", "address", "add", f"{ADDRESS}/32", "dev", "lo")
    two.launch("--no-fastdp")
    one.launch("--no-fastdp", "--host", ADDRESS, two)
    one.run("ip", "address", "del", f"{ADDRESS}/32", "dev", "lo")

    def causes() -> list[str]:
        problems = one.report()["Problems"]
        blocked = [problem for problem in problems if problem["Code"] == str(Code.PATH_BLOCKED)]
        return [problems[problem["Cause"]]["Code"] for problem in blocked]

    assert wait_until(causes, 60, interval=1) == [str(Code.HOST_ADDRESS_MISSING)]
