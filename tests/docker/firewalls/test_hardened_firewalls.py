"""Behind a hardened firewall, what works on Docker's bridge works on tulle or is reported.

CI runs a sample. RULESETS and SEED choose others, for all tools.
"""

import os
import re
from collections.abc import Iterator
from contextlib import ExitStack

import pytest

from lab import Lab, wait_until
from lab.shorewall import start_shorewall
from testlib.firewall_comparison.hardened_site import CLIENT, EXECUTABLES, INTERNET, PATHS, HardenedSite
from testlib.firewall_comparison.site import wait_until_seen
from testlib.problem_codes import provoked
from tulle.problems import Code

RULESETS, SEED = int(os.environ.get("RULESETS", "18")), int(os.environ.get("SEED", "1"))


@pytest.fixture
def site(lab: Lab) -> Iterator[HardenedSite]:
    with ExitStack() as stack:
        yield HardenedSite(lab, stack)


@pytest.mark.timeout(600 + 10 * RULESETS)
@pytest.mark.parametrize("tool", EXECUTABLES if "RULESETS" in os.environ else ["iptables"])
def test_random_rulesets(site: HardenedSite, tool: str) -> None:
    first = SEED + list(EXECUTABLES).index(tool) * 1000
    seeds = range(first, first + -(-RULESETS // len(EXECUTABLES)))
    wrong = [site.compare(tool, seed) for seed in seeds[::2]]
    site.host.tulle("daemon", "expose")
    wrong += [site.compare(tool, seed) for seed in seeds[1::2]]
    print(site.results)
    assert not any(wrong), "\n".join(filter(None, wrong))


def test_containers_work_or_are_reported_behind_shorewall(site: HardenedSite) -> None:
    start_shorewall(site.host)
    wait_until(lambda: site.working("tulle") == PATHS, 60, "all paths work")
    wait_until(lambda: site.host.report()["Problems"] == [], 60, "no problem")


def test_status_and_trace_name_the_chain(site: HardenedSite) -> None:
    host = site.host

    def trace(*ends: str) -> str:
        site.working("tulle")
        return " ".join(host.try_tulle("trace", *ends).stdout.split())

    host.run(
        "sh", "-c", "iptables -A OUTPUT -o eth0 -d 10.0.0.0/8 -j DROP"
    )  # against scans of private ranges
    wait_until_seen(host)
    wait_until(lambda: "ip filter OUTPUT" in trace(host.short, "on-tulle:80"), 60)
    wait_until(lambda: site.working("tulle") and provoked(Code.PACKETS_FILTERED, host.report()), 60)
    assert "connections to container addresses" in " ".join(host.tulle("status").split())
    host.tulle("status", "--check")

    host.run("sh", "-c", "iptables -t mangle -A PREROUTING -s 10.0.0.0/8 -j DROP")
    wait_until(lambda: site.working("tulle") and provoked(Code.PACKETS_LOST, host.report()), 60)
    assert host.try_tulle("status", "--check").returncode == 1
    wait_until(lambda: "ip mangle PREROUTING" in trace(CLIENT, "on-tulle:8081"), 60)
    wait_until(lambda: "ip mangle PREROUTING" in trace("on-tulle", INTERNET), 60)


def test_replaced_connection_marks_and_a_rule_for_only_ipv6(site: HardenedSite) -> None:
    host = site.host
    host.nft("table inet admin { chain c { type filter hook input priority mangle; ct mark set 0x100; }; }")
    wait_until(lambda: site.working("tulle") == PATHS, 30, "all paths work")

    rules = "fib saddr . iif oif missing drop; tcp dport 25 drop"
    host.nft(f"table ip6 admin {{ chain c {{ type filter hook prerouting priority raw; {rules}; }}; }}")
    wait_until_seen(host)
    line = wait_until(lambda: site.working("tulle") and provoked(Code.PACKETS_LOST, host.report()), 60)
    assert re.search("over IPv6.*exempt the interface tulle.*ip6 admin c", line)


def test_a_connection_mark_that_is_replaced_after_it_was_restored(site: HardenedSite) -> None:
    """The first reply after each request passes, and the second is lost."""
    for target in ("--restore-mark", "--set-mark 0x100"):
        site.host.run(
            EXECUTABLES["iptables"], *f"ip6tables -t mangle -A PREROUTING -j CONNMARK {target}".split()
        )
    wait_until_seen(site.host)

    def is_reported() -> bool:
        assert ("egress", 6, "tcp") not in site.working("tulle")
        return "replies from external networks to containers over IPv6 fail" in site.host.view("status")

    wait_until(is_reported, 20)
