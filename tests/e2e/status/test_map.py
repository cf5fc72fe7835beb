"""``tulle map``: the page of a real daemon, in a real browser on the same host."""

import re
import signal
import subprocess

import pytest

from browser.browser import Browser, program
from lab import Host, Lab
from lab.host import tulle_program

SUMMARY = "document.getElementById('summary').textContent"
RECOVERY = 180
"""Seconds until no problem is left: an overload, such as the browser's start, is reported for a minute."""


def begin_map(host: Host, **variables: str) -> tuple[str, list[str], subprocess.Popen[str]]:
    """Start the command; its link, what else it prints, and its process."""
    process = host.start(*tulle_program(), "map", output=subprocess.PIPE, env=host.environment() | variables)
    assert process.stdout is not None
    lines = [process.stdout.readline().strip()]
    while "Ctrl-C" not in lines[-1]:
        lines.append(process.stdout.readline().strip())
    return lines[0], lines[1:], process


def test_the_page_follows_the_cluster(lab: Lab) -> None:
    """Hosts tell of themselves, and one behind a partition is shown as such."""
    if program() is None:
        pytest.skip("there is no Chromium (apt-get install chromium-headless-shell)")
    one, two = lab.cluster(2)
    one.attach(one.container("web"))
    link, others, _ = begin_map(one, SSH_CONNECTION="198.51.100.7 50000 192.0.2.7 2222")
    port = re.fullmatch(r"http://127\.0\.0\.1:([0-9]+)/[\w-]+/map", link).group(1)  # type: ignore[union-attr]
    assert any(f"ssh -p 2222 -N -L {port}:127.0.0.1:{port} root@192.0.2.7" in line for line in others)
    with Browser(["nsenter", f"--net={one.path}"]) as browser:
        browser.open(link)
        browser.wait(f"{SUMMARY} === '2 hosts connected, 1 container, no problems'", RECOVERY)
        two.attach(two.container("db"))
        browser.wait(f"{SUMMARY} === '2 hosts connected, 2 containers, no problems'", RECOVERY)
        browser.wait("document.querySelector('.label').textContent.includes(' ms')")
        for name in ("h1-web", "h2-db"):  # the lab's random prefix can contain "db"
            choose = f"[...document.querySelectorAll('.chip')].find(one => one.innerText.includes('{name}'))"
            browser.wait(choose)
            browser.run(f"{choose}.click()")
        browser.wait("document.getElementById('details').innerText.includes('is reachable.')")
        lab.partition([one], [two])
        browser.wait(f"{SUMMARY}.startsWith('1 of 2 hosts connected')")
        browser.wait("document.querySelector('.host.unreachable').textContent.includes('last reached')")
        lab.heal()
        browser.wait(f"{SUMMARY} === '2 hosts connected, 2 containers, no problems'", RECOVERY)
        assert browser.console == []


@pytest.mark.smoke("map")
def test_only_the_link_opens_the_page(lab: Lab) -> None:
    """Other users of the machine can reach the port, but do not know the secret."""
    (one,) = lab.cluster(1)
    link, _, process = begin_map(one)
    address = link.removesuffix("/map")
    status = ("curl", "-s", "-o", "/dev/null", "-w", "%{http_code}")
    asked = {
        link: "200",
        f"{address}/map/data": "200",
        f"{address}/report": "404",
        f"{address}x/map": "404",
        re.sub(r"(:[0-9]+/).*", r"\1", link): "404",
        re.sub(r"(:[0-9]+/).*", r"\1map", link): "404",
        re.sub(r"(:[0-9]+/).*", r"\1map/data", link): "404",
    }
    assert {url: one.run(*status, url).stdout for url in asked} == asked
    process.send_signal(signal.SIGINT)
    assert process.wait(60) == 0
    assert process.stdout is not None
    assert process.stdout.read().strip() == ""
