"""The page with the map in a real browser."""

import pytest
from msgspec.structs import replace
from report.reports import with_problems

from browser.browser import Browser
from browser.conftest import Serve
from browser.example_networks import Box, Example, large, name_of, small
from browser.map_page import CHIPS, DETAILS, OUTSIDE, SUMMARY, button, by_id, chip, is_in_sight, search
from tulle.features.cluster_view.host_view import HostView, host_view
from tulle.features.gateways.egress_status import GatewayReport
from tulle.features.gateways.vpn import ClientReport
from tulle.features.map.host_list import host_rows
from tulle.features.published_ports.reports import PortReport
from tulle.problems import Code, Problem
from tulle.report.schema import MemberReport

MARKUP = "<img src=x onerror=document.title=1>"


def test_allow_rules_and_refused_connections_are_shown(browser: Browser, serve: Serve) -> None:
    example = small()
    example.boxes.append(Box("vault", 1, "10.32.0.99", allow=["web:5432", "backup"], refused=12))
    browser.open(serve(example)[0])
    browser.wait(f"{CHIPS}.some(text => text.includes('vault') && text.includes('12 packets refused'))")
    browser.click(chip("vault"))
    assert "Accepts web:5432, backup Refused 12 packets" in " ".join(browser.run(DETAILS).split())


def test_a_trace_has_a_verdict_and_marks_the_hop_that_failed(browser: Browser, serve: Serve) -> None:
    browser.open(serve(small())[0])
    browser.wait(f"{CHIPS}.length")
    for name in ("web", "db"):
        browser.click(chip(name))
    browser.wait(f"{DETAILS}.includes('db is unreachable: the trace failed at db.')")
    hops = browser.run("[...document.querySelectorAll('ol li')].map(hop => hop.innerText)")
    assert ["Failed" in hop for hop in hops] == [False, False, False, True]


def test_published_ports_gateways_and_vpn_clients_are_shown(browser: Browser, serve: Serve) -> None:
    address, daemon = serve(small())
    web = next(box for box in small().boxes if box.name == "web")
    daemon.publishing.known = [PortReport("443/tcp", "web", [f"{web.address}:8443"], "")]
    daemon.gateways.known = [GatewayReport("internet", "ci", ["h2", "h3"], "", "h3", {"h2": MARKUP})]
    daemon.clients.known = [
        ClientReport("anna", "10.32.0.77", "", ["h1", "h3"], "h3", "h1", ""),
        ClientReport("ben", "10.1.8.9", "ci", ["h1"], "", "h1", ""),
    ]
    browser.open(address)
    browser.wait("document.querySelectorAll('#routes tr').length === 2")
    assert " ".join(browser.run("document.getElementById('routes').innerText").split()) == (
        f"Port 443/tcp of all hosts → web web h1 Internet ← ci h2 {MARKUP} h3 in use"
    )
    hosts = browser.run("document.getElementById('hosts').innerText")
    assert "gateway for internet; VPN endpoint for anna" in hosts
    assert browser.run(OUTSIDE) == []
    browser.click(button("#clients button", "anna"))
    assert "connected to h3" in browser.run(DETAILS)
    search(browser, "ben")
    assert browser.run("document.getElementById('clients').innerText") == "ben\n10.1.8.9, not connected"
    assert browser.run("document.querySelector('img')") is None
    assert browser.console == []


def test_a_cluster_with_problems_and_strange_names(browser: Browser, serve: Serve) -> None:
    """Names are text, whatever they contain; problems come with commands; changes appear by themselves."""
    boxes = [
        *small().boxes,
        Box(MARKUP, 0, "10.32.0.9", image=MARKUP),
        Box("x", 1, "10.36.0.9", image=MARKUP),
    ]
    address, daemon = serve(Example(["h1", MARKUP, "h3"], boxes, [MARKUP], gone=(2,)))
    browser.open(address)
    browser.wait("document.querySelector('.host')")
    assert browser.run(SUMMARY) == "2 of 3 hosts connected, 7 containers, 1 problem"
    commands = "[...document.querySelectorAll('#problems code')].map(one => one.textContent)"
    assert "tulle host rm --force h3" in browser.run(commands)
    assert browser.run("document.querySelector('img')") is None
    search(browser, "10.32.0.9")
    assert browser.run(CHIPS) == [f"{MARKUP} h1"]
    browser.click(chip(MARKUP))
    assert MARKUP in browser.run(DETAILS)
    daemon.show(small())
    browser.wait(f"{SUMMARY} === '3 hosts connected, 8 containers, no problems'")
    daemon.show(small(lossy={(0, 2)}))
    lossy = "h1 – h3: the underlay between them loses many packets [packet-loss]"
    browser.wait(f"document.getElementById('problems').innerText === '{lossy}'")
    assert browser.run("document.querySelector('img')") is None
    assert browser.console == []


def test_problems_have_the_severities_and_codes_of_status(browser: Browser, serve: Serve) -> None:
    address, daemon = serve(small())
    drain = Problem(Code.HOST_DRAINED, "h2 is drained")
    daemon.current = with_problems(daemon.current, drain)
    daemon.host_views.told = dict.fromkeys(daemon.host_views.told, host_view(daemon.current))
    browser.open(address)
    browser.wait("document.getElementById('problems').innerText === 'h2 is drained [host-drained]'")
    classes = "['summary', 'problems'].map((id) => document.getElementById(id).className).join()"
    assert browser.run(classes) == "info,info"
    daemon.current = with_problems(daemon.current, drain, Problem(Code.STATE_UNWRITABLE, "the disk is full"))
    browser.wait(f"{classes} === 'error,error'")
    assert browser.run("[...document.querySelectorAll('#problems li')].map((li) => li.className)") == [
        "info",
        "error",
    ]


def test_a_host_without_a_response_is_not_called_healthy(browser: Browser, serve: Serve) -> None:
    address, daemon = serve(small())
    daemon.host_views.told = {}
    browser.open(address)
    browser.wait("document.querySelector('.host')")
    assert browser.run(SUMMARY) == "3 hosts connected, 8 containers, checking for problems"
    daemon.show(small(silent=(1,)))
    browser.wait(f"{SUMMARY} === '3 hosts connected, 8 containers, no response from h2'", 10)
    assert browser.run(f"{by_id('summary')}.className") == "warning"


def test_a_missing_ephemeral_host_is_no_error(browser: Browser, serve: Serve) -> None:
    address, daemon = serve(small(gone=(2,)))
    member = MemberReport(name=name_of(2), nick_name="h3", key="", state="ephemeral")
    daemon.current = with_problems(replace(daemon.current, members=[member]))
    daemon.host_views.told = {name_of(1): HostView()}
    browser.open(address)
    browser.wait("document.querySelector('.host.away')?.innerText.includes('missing')")
    assert browser.run("document.getElementById('summary').className") == "good"
    assert host_rows(daemon.current, {}, lambda _: None)[-1].state == "missing"


def test_unhealthy_and_unreachable_containers_with_long_names(browser: Browser, serve: Serve) -> None:
    """Names as Compose and swarm give them stay within the cards, and replicas can be told apart."""
    names = ("shop-database-replica-1", "shop-database-replica-2", "shop_web.3.zq0v8u0kxf8cd9s3kyw3bb0v1")
    boxes = [Box(name, 1, f"10.36.0.{last}") for last, name in enumerate(names, 1)]
    boxes[1].unhealthy = True
    hosts = ["h1", "h2", "h3"]
    address, daemon = serve(Example(hosts, boxes))
    for width in (1280, 390):
        browser.screen(width, 800, phone=width < 500)
        browser.open(address)
        browser.wait("document.querySelectorAll('#hosts .chip').length === 3")
        assert browser.run(OUTSIDE) == []
        shown = ["shop-data…replica-2", "shop_web.3", "shop-data…replica-1"]
        assert (
            browser.run("[...document.querySelectorAll('#hosts .chip')].map(one => one.innerText)") == shown
        )
        assert "192.0.2.2, 3 containers" in browser.run("document.getElementById('hosts').innerText")
    troubled = browser.run("document.querySelector('#containers details .chips').innerText")
    assert troubled == "shop-database-replica-2 h2"
    assert browser.run(SUMMARY) == "3 hosts connected, 3 containers (1 not ready), no problems"
    daemon.show(Example(hosts, boxes, gone=(1,)))
    browser.wait(f"{SUMMARY}.startsWith('2 of 3 hosts connected, 3 containers (3 unreachable)')")
    assert browser.console == []


@pytest.mark.slow
def test_a_large_cluster_is_shown(browser: Browser, serve: Serve) -> None:
    """A hundred hosts with 2,000 containers are grouped, and everything can be found."""
    address, _ = serve(large())
    browser.open(address)
    browser.wait("document.querySelector('.host')")
    assert (
        browser.run(SUMMARY) == "98 of 100 hosts connected, 1,960 containers, 3 problems, no response from h6"
    )
    assert browser.run("document.querySelectorAll('*').length") < 2000
    assert "h17 – h1, h2, h3 and 94 more" in browser.run("document.getElementById('problems').innerText")
    assert "h6 20 ?" in browser.run("document.getElementById('hosts').innerText").replace("\n", " ")
    search(browser, "auth shop h17")
    found = browser.run(CHIPS)
    assert found
    assert all("auth-" in one and "h17" in one for one in found)
    browser.click(button(".host button", "h17"))
    assert "97 connections" in browser.run(DETAILS)
    assert browser.console == []


@pytest.mark.slow
def test_the_page_works_with_the_keyboard(browser: Browser, serve: Serve) -> None:
    """The focus stays where it is when something changes."""
    address, daemon = serve(small())
    browser.open(address)
    browser.wait("document.querySelector('.host')")
    for _ in range(2):  # the search field, then the first host
        browser.press("Tab", 9)
    browser.press("Enter", 13, "\r")
    assert browser.run(DETAILS).split()[:2] == ["✕", "h1"]
    daemon.show(small(gone=(2,)))
    browser.wait("!document.getElementById('problems').hidden")
    assert browser.run("document.activeElement.id") == "details-title"
    browser.press("Escape", 27)
    assert "Choose" in browser.run(DETAILS)
    assert browser.run("document.activeElement.innerText").startswith("h1")
    for name in ("build", "cache"):
        browser.press("Tab", 9)
        browser.press("Enter", 13, "\r")
        assert name in browser.run("document.activeElement.innerText")
        browser.press("Escape", 27)  # with one container, only back to the list
        assert browser.run("document.activeElement.innerText") == name


@pytest.mark.slow
def test_the_page_works_on_a_phone(browser: Browser, serve: Serve) -> None:
    """Nothing is wider than the screen."""
    address, _ = serve(large())
    browser.screen(360, 740, phone=True)
    browser.open(address)
    browser.wait("document.querySelector('.host')")
    browser.click(button(".host button", "h17"))
    assert browser.run("document.documentElement.scrollWidth") == 360
    assert browser.run("document.querySelector('aside').getBoundingClientRect().bottom") == 740


@pytest.mark.slow
def test_the_page_reports_an_unreachable_daemon(browser: Browser, serve: Serve) -> None:
    """The page shows what was known, says so, and continues by itself."""
    address, daemon = serve(small())
    browser.open(address)
    browser.wait("document.querySelector('.host')")
    daemon.ready = False
    daemon.show(small(gone=(2,)))  # ends the request that waits
    browser.wait("document.getElementById('outage').innerText.includes('Not ready yet')")
    assert browser.run("document.querySelectorAll('.host').length") == 3
    daemon.ready = True
    browser.wait("document.getElementById('outage').hidden")
    assert browser.run("document.querySelectorAll('.host.unreachable').length") == 1


@pytest.mark.slow
def test_other_web_pages_get_nothing(browser: Browser, serve: Serve) -> None:
    """Not even a trace begins, which would send packets."""
    address, daemon = serve(small())
    another, _ = serve(small())
    browser.open(f"{another}ps")  # without the policy of the map
    for mode, answer in (("cors", "refused"), ("no-cors", "opaque")):  # the page cannot see what is opaque
        request = f"fetch('{address}trace?from=web&to=db', {{mode: '{mode}'}})"
        assert browser.run(f"{request}.then(one => one.type, () => 'refused')") == answer
    assert daemon.tracer.asked == []


def crowded() -> Example:
    """Three hosts with 63 containers, of which `db` comes last."""
    boxes = [Box(f"app{number}", number % 3, f"10.32.0.{number}") for number in range(1, 63)]
    return Example(["h1", "h2", "h3"], [*boxes, Box("db", 2, "10.1.8.1", 1, is_docker=True)], ["shop"])


@pytest.mark.slow
@pytest.mark.parametrize("words", ["db", "db.shop", "db.shop.tulle.internal", "DB.shop.tulle.internal."])
def test_a_search_shows_its_matches_and_their_number(words: str, browser: Browser, serve: Serve) -> None:
    address, daemon = serve(crowded())
    problems = (Problem(Code.STATE_UNWRITABLE, f"disk {number} is full") for number in range(9))
    daemon.current = with_problems(daemon.current, *problems)  # they push the containers down
    browser.open(address)
    browser.wait(f"{CHIPS}.length")
    search(browser, words)
    assert browser.run(CHIPS) == ["shop-db-1 h3"]
    assert browser.run(is_in_sight(chip("shop-db-1")))
    assert browser.run(is_in_sight(button("h2", "Containers: 1 of 63")))


@pytest.mark.slow
def test_the_details_cover_nothing_on_a_phone(browser: Browser, serve: Serve) -> None:
    browser.screen(390, 720, phone=True)
    browser.open(serve(crowded())[0])
    browser.click(chip("app10"))
    search(browser, "db")
    assert browser.run(is_in_sight(chip("shop-db-1")))
    browser.click(chip("shop-db-1"))
    browser.wait(f"{DETAILS}.includes('the trace failed')")
    search(browser, "app")
    for keys in (0, 8):  # forwards, and backwards with Shift
        for _ in range(80):
            browser.press("Tab", 9, modifiers=keys)
            assert browser.run(is_in_sight("document.activeElement")), browser.run(
                "document.activeElement.innerText"
            )


@pytest.mark.slow
@pytest.mark.parametrize("number", [1, 2, 3, 4, 5, 8])
def test_each_line_connects_the_centres_of_two_cards(number: int, browser: Browser, serve: Serve) -> None:
    boxes = [Box(f"web{last}", 0, f"10.32.0.{last}") for last in range(1, 9)]  # one card is taller
    browser.open(serve(Example([f"h{host + 1}" for host in range(number)], boxes))[0])
    browser.wait(f"{CHIPS}.length")
    distances = """(() => {
        const cards = [...document.querySelectorAll('#hosts .host')].map(one => one.getBoundingClientRect());
        const lines = [...document.querySelectorAll('line')];
        return lines.flatMap(line => [0, line.getTotalLength()].map(length => {
            const {x, y} = line.getPointAtLength(length).matrixTransform(line.getScreenCTM());
            const distance = box => Math.hypot(box.x + box.width / 2 - x, box.y + box.height / 2 - y);
            return Math.min(...cards.map(distance));
        }));
    })()"""
    assert [round(distance) for distance in browser.run(distances)] == [0] * number * (number - 1)
    assert browser.run(OUTSIDE) == []


@pytest.mark.slow
def test_twenty_hosts_show_their_latency_to_the_selected_one(browser: Browser, serve: Serve) -> None:
    boxes = [Box(f"web{host}", host, f"10.32.0.{host + 1}") for host in range(20)]
    hosts = [f"h{host + 1}.example.net" for host in range(20)]
    browser.open(serve(Example(hosts, boxes, gone=(19,), relayed={(1, 2)}, encrypted=True))[0])
    browser.click(button("#hosts button", "h2"))
    tiles = browser.run(
        "[...document.querySelectorAll('#hosts .host')].map(one => one.innerText.split('\\n'))"
    )
    assert [tile[0] for tile in tiles] == [f"h{host + 1}" for host in range(20)]
    assert [tile[-1] for tile in (*tiles[:3], tiles[-1])] == ["0.46 ms", "1", "relayed", "away"]
    assert browser.run(OUTSIDE) == []


@pytest.mark.slow
def test_relayed_and_unencrypted_paths_are_labelled(browser: Browser, serve: Serve) -> None:
    labels = "[...document.querySelectorAll('.label')].map(one => one.innerText.split('\\n')[0])"
    address, daemon = serve(small(relayed={(1, 2)}))
    browser.open(address)
    browser.wait(f"{labels}.join() === 'fastdp,fastdp,via h1'")
    assert "traffic is not encrypted" in browser.run(f"{by_id('open')}.innerText")
    daemon.show(small(encrypted=True))
    browser.wait(f"{labels}.every(text => text === 'wireguard, encrypted')")
    assert "not encrypted" not in browser.run("document.body.innerText")


@pytest.mark.slow
def test_the_read_only_map_names_the_command_for_a_trace(browser: Browser, serve: Serve) -> None:
    _, daemon = serve(small())
    browser.open(f"http://{daemon.read_only_address}/")
    for name in ("web", "db"):
        browser.click(chip(name))
    browser.wait(f"{DETAILS}.includes('read-only')")
    assert browser.run("document.querySelector('aside code').innerText") == "tulle trace"
    assert daemon.tracer.asked == []
