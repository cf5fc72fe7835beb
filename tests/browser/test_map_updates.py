"""The map while the cluster changes: what the user has done stays, and what is old says so."""

from collections.abc import Generator
from contextlib import AsyncExitStack
from dataclasses import replace

import pytest
from msgspec import structs

from browser.browser import Browser
from browser.conftest import Run, Serve, ShownDaemon
from browser.example_networks import Box, Example, name_of, small
from browser.map_page import CHIPS, DETAILS, OUTAGE, SUMMARY, button, by_id, chip, is_in_sight
from tulle.features.map import feed
from tulle.features.map.bridge import serve_page
from tulle.report.schema import ConnectionAttrs
from tulle.trace.facts import Trace

pytestmark = pytest.mark.slow

PROBLEMS = "[...document.querySelectorAll('#problems li')].map(one => one.innerText)"
VERDICT = "document.querySelector('#details [role=status]').innerText"


@pytest.fixture(autouse=True)
def _quick_updates(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(feed, "INTERVAL", 0.05)


def add_container(browser: Browser, daemon: ShownDaemon, example: Example) -> None:
    """Cause an update of the page, which lists the new container last, and wait for it."""
    number = len(example.boxes) + 1
    example.boxes.append(Box(f"zz{number}", 2, f"10.40.1.{number}"))
    daemon.show(replace(example))
    browser.wait(f"{SUMMARY}.includes('{number} containers')")


def trace(browser: Browser, source: str, target: str) -> None:
    for name in (source, target):
        browser.click(chip(name))
    browser.wait(f"{VERDICT}.includes('reachable')")


def test_typing_a_port_is_not_disturbed(browser: Browser, serve: Serve) -> None:
    address, daemon = serve(example := small())
    browser.open(address)
    trace(browser, "web", "db")
    browser.click(by_id("port"))
    browser.type("22")
    browser.press("Enter", 13, "\r")
    browser.wait(f"{VERDICT}.startsWith('Port 22 of db is unreachable')")
    for _ in "22":
        browser.press("Backspace", 8)
    for digit in "5432":
        example.boxes[0].allow, example.boxes[0].refused = ["db"], int(digit)  # shown beside the form
        add_container(browser, daemon, example)
        browser.type(digit)
    browser.press("Enter", 13, "\r")
    browser.wait(f"{VERDICT}.startsWith('Port 5432 of db')")
    assert daemon.tracer.asked[-1] == "10.32.0.1 10.40.0.1:5432"
    assert browser.console == []


def test_an_update_keeps_clicks_selected_text_and_open_lists(browser: Browser, serve: Serve) -> None:
    boxes = [Box(f"web{number:02}", number % 3, f"10.32.0.{number}") for number in range(1, 61)]
    example = Example(["h1", "h2", "h3"], [*boxes, Box("build", 0, "10.1.8.1", 1)], ["ci"])
    address, daemon = serve(example)
    browser.open(address)
    browser.click(button("summary", "ci"))
    browser.run(f"{chip('web01')}.scrollIntoView({{block: 'center'}})")
    browser.mouse("Pressed", chip("web01"))
    add_container(browser, daemon, example)
    browser.mouse("Released", chip("web01"))
    assert browser.run(f"{by_id('details-title')}.innerText") == "web01"
    browser.run(f"getSelection().selectAllChildren({button('aside td', '10.32.0.1')})")
    example.boxes[0].image = "nginx"
    add_container(browser, daemon, example)
    assert "nginx" in browser.run(DETAILS)
    assert browser.run("getSelection().toString()").strip() == "10.32.0.1"
    assert browser.run("[...document.querySelectorAll('details')].map(one => one.open)") == [True, False]


def test_the_selection_and_its_trace_outlast_a_partition(browser: Browser, serve: Serve) -> None:
    """While its host does not respond, a Docker container is known by another name, or not at all."""
    example = Example(["h1", "h2"], [Box("web", 0, "10.32.0.1"), Box("db", 1, "10.36.0.1", is_docker=True)])
    address, daemon = serve(example)
    daemon.tracer.result = Trace(reached=True, steps=[])
    browser.open(address)
    trace(browser, "web", "shop-db-1")
    assert browser.run(VERDICT) == "shop-db-1 is reachable."
    daemon.show(replace(example, silent=(1,)))
    browser.wait("document.querySelector('#hosts').innerText.includes('no response')")
    assert browser.run(VERDICT).endswith(" is reachable.")
    daemon.show(replace(example, gone=(1,)))
    browser.wait(f"{SUMMARY}.startsWith('1 of 2')")
    assert browser.run(VERDICT).startswith("This result is out of date. shop-db-1 was reachable at ")
    daemon.show(replace(example, boxes=example.boxes[:1]))
    browser.wait(f"{DETAILS}.includes('stopped or removed')")
    daemon.show(replace(example, boxes=[example.boxes[0], replace(example.boxes[1], address="10.36.0.2")]))
    browser.wait(f"{DETAILS}.includes('10.36.0.2')")
    assert browser.run(VERDICT).startswith("This result is out of date.")
    browser.click(button("aside button", "Trace again"))
    browser.wait(f"{VERDICT} === 'shop-db-1 is reachable.'")
    assert daemon.tracer.asked == ["10.32.0.1 10.36.0.1", "10.32.0.1 10.36.0.2"]


@pytest.mark.parametrize("width", [1280, 390])
def test_a_stopped_daemon_is_noticed_anywhere_on_the_page(
    width: int, browser: Browser, serve: Serve, run: Run
) -> None:
    address, daemon = serve(small())
    browser.screen(width, 400, phone=width < 500)
    browser.open(address)
    browser.wait(f"{CHIPS}.length")
    browser.run("scrollTo(0, document.body.scrollHeight)")
    run(daemon.stop())
    browser.wait(f"{SUMMARY}.startsWith('Out of date')")
    assert browser.run(OUTAGE) == "Cannot connect to the daemon; run tulle status on its host"
    assert browser.run(f"scrollY > 0 && {is_in_sight(by_id('summary'))} && {is_in_sight(by_id('outage'))}")
    assert browser.run(f"{by_id('summary')}.className") == "error"
    run(daemon.start())
    browser.wait(f"{SUMMARY}.endsWith('no problems') && !{OUTAGE}")


def test_a_hanging_daemon_is_noticed(browser: Browser, serve: Serve) -> None:
    address, daemon = serve(small())
    browser.open(address)
    browser.wait(f"{CHIPS}.length")
    daemon.hangs = True
    browser.wait(f"{SUMMARY}.startsWith('Out of date') && {OUTAGE}.includes('does not respond')")
    daemon.hangs = False
    browser.wait(f"{SUMMARY}.endsWith('no problems')")


@pytest.fixture
def map_command(run: Run) -> Generator[AsyncExitStack]:
    """Closing it ends the ``serve_page`` that a test has entered."""
    stack = AsyncExitStack()
    yield stack
    run(stack.aclose())


def test_the_page_of_the_command_says_what_has_ended(
    browser: Browser, serve: Serve, run: Run, map_command: AsyncExitStack
) -> None:
    _, daemon = serve(small())
    link, _ = run(map_command.enter_async_context(serve_page(daemon.socket)))
    browser.open(link)
    browser.wait(f"{CHIPS}.length")
    run(daemon.stop())
    browser.wait(f"{OUTAGE}.startsWith('The daemon is not running; run tulle status')")
    run(map_command.aclose())
    browser.wait(f"{OUTAGE}.includes('has ended; run tulle map again')")


def test_a_wrong_link_says_where_to_get_the_right_one(
    browser: Browser, serve: Serve, run: Run, map_command: AsyncExitStack
) -> None:
    link, single_use = run(map_command.enter_async_context(serve_page(serve(small())[1].socket)))
    browser.open(single_use)
    browser.wait(f"{CHIPS}.length")
    root = single_use.rpartition("/")[0]
    for wrong in (root, f"{root}/map", f"{root}/{'x' * 22}/map", link.removesuffix("map"), single_use):
        browser.open(wrong)
        assert "the whole link that `tulle map` printed" in browser.run("document.body.innerText")


def test_a_cut_off_host_is_reported_before_its_connections_time_out(browser: Browser, serve: Serve) -> None:
    example = Example(["h1", "h2"], [Box("web", 0, "10.32.0.1")])
    address, daemon = serve(example)
    browser.open(address)
    browser.wait(f"{SUMMARY}.endsWith('no problems')")
    report, no_reply = daemon.current, ConnectionAttrs(reason="fastdp: no reply; sleeve: no reply")
    pending = [structs.replace(one, state="pending", attrs=no_reply) for one in report.router.connections]
    for state, responds in (("suspect", True), ("failed", False), ("failed", True)):
        daemon.host_views.told = example.host_views() if responds else {name_of(1): "timed out"}
        daemon.current = structs.replace(
            report,
            router=structs.replace(report.router, connections=pending),
            hosts=[report.hosts[0], structs.replace(report.hosts[1], state=state)],
        )
        blames_transports = state == "failed" and responds  # its daemon is reachable, so only UDP is blocked
        browser.wait(f"{PROBLEMS}.length === {1 + blames_transports}", 20)
        browser.wait(f"{SUMMARY}.startsWith('1 of 2') === {str(state == 'failed').lower()}")
        assert browser.run(PROBLEMS)[0].startswith("h2 is unreachable")


def test_a_trace_from_a_removed_container_says_so(browser: Browser, serve: Serve) -> None:
    example = Example(["h1", "h2"], [Box("web", 0, "10.32.0.1"), Box("db", 1, "10.36.0.1")])
    address, daemon = serve(example)
    browser.open(address)
    trace(browser, "web", "db")
    daemon.show(replace(example, boxes=example.boxes[1:]))
    browser.wait(f"{DETAILS}.includes('stopped or removed')")
    browser.click(button("aside button", "Trace again"))
    browser.wait(f"{VERDICT} === 'Trace failed: web has stopped or was removed'", 10)
    assert len(daemon.tracer.asked) == 1


def test_an_outdated_trace_stays_outdated(browser: Browser, serve: Serve) -> None:
    example = Example(["h1", "h2"], [Box("web", 0, "10.32.0.1"), Box("db", 1, "10.36.0.1")])
    address, daemon = serve(example)
    browser.open(address)
    trace(browser, "web", "db")
    daemon.show(replace(example, gone=(1,)))
    browser.wait(f"{SUMMARY}.startsWith('1 of 2')")
    daemon.show(example)
    browser.wait(f"{SUMMARY}.endsWith('no problems')")
    assert browser.run(VERDICT).startswith("This result is out of date.")


def test_a_page_that_is_opened_during_a_restart_recovers(
    browser: Browser, serve: Serve, run: Run, map_command: AsyncExitStack
) -> None:
    _, daemon = serve(small())
    link, _ = run(map_command.enter_async_context(serve_page(daemon.socket)))
    run(daemon.stop())
    browser.open(link)
    browser.wait(f"{OUTAGE}.startsWith('The daemon is not running')", 10)
    run(daemon.start())
    browser.wait(f"{SUMMARY}.endsWith('no problems') && !{OUTAGE}", 20)


def test_typing_a_port_does_not_scroll_a_narrow_page(browser: Browser, serve: Serve) -> None:
    browser.screen(390, 700)
    browser.open(serve(small())[0])
    trace(browser, "web", "db")
    browser.run(f"scrollTo(0, 0); {by_id('port')}.focus({{preventScroll: true}})")
    browser.type("5432")
    assert browser.run(f"[{by_id('port')}.value, scrollY]") == ["5432", 0]
