"""Another process uses a mark that equals one of tulle's marks in tulle's bits."""

from lab import Lab, wait_until
from testlib.problem_codes import provoked
from tulle.problems import Code


def test_status_lists_the_marks_that_are_routed_to_the_bridge(lab: Lab) -> None:
    (host,) = lab.cluster(1)
    rules = {
        "0xca6c": "pref 32000 not",
        "0x3214": "pref 100",
        "0x5005": "pref 32001",
        "0x1234": "pref 32002 not",
    }

    def reported() -> set[str]:
        texts = [each["Text"] for each in host.report()["Problems"]]
        return {mark for mark in rules if any(mark in text for text in texts)}

    def is_captured(mark: str) -> bool:
        return "dev tulle " in host.run("ip", "route", "get", "10.99.0.200", "mark", mark).stdout

    host.ip("route add 10.99.0.200 dev eth0 table 77")
    host.ip(*(f"rule add {place} fwmark {mark} table 77" for mark, place in rules.items()))
    captured = set(filter(is_captured, rules))
    assert captured == {"0x5005", "0x1234"}
    wait_until(lambda: reported() == captured, 60)
    assert "without the bits 0x1017" in provoked(Code.MARK_CONFLICT, host.report())
    host.ip("rule del pref 32001", "rule del pref 32002")
    wait_until(lambda: not reported(), 60)
