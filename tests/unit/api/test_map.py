"""The routes of the map: the page, and the data that it waits for."""

import asyncio
import json
from typing import Any

import pytest
from report.reports import troubled, with_problems

from api.conftest import Ask
from api.fake_daemon import FakeDaemon
from tulle.features.cluster_view.host_view import ContainerView, HostView, PathView, recorded_view
from tulle.features.traffic.schema import HostTraffic, TrafficReport
from tulle.problems import Code, Problem
from tulle.resources.containers.record import ContainerRecord, EndpointRecord


@pytest.fixture
def daemon() -> FakeDaemon:
    fake = FakeDaemon()
    fake.traffic.current = TrafficReport(hosts=[HostTraffic(name="02:00:00:00:00:01", nickname="h1")])
    return fake


async def data(ask: Ask, version: str = "") -> dict[str, Any]:
    answer = await ask("GET", f"/map/data?version={version}")
    assert answer.status == 200, answer.text
    return dict(json.loads(answer.text))


def host(found: dict[str, Any], name: str) -> dict[str, Any]:
    described = next(one for one in found["sections"]["hosts"] if one["name"] == name)
    return described | found["sections"][str(described["number"])]


async def test_a_browser_gets_the_page(ask: Ask) -> None:
    answer = await ask("GET", "/")
    assert (answer.status, answer.content_type) == (200, "text/html")
    assert "<title>tulle</title>" in answer.text
    assert (await ask("GET", "/map/main.js")).content_type == "text/javascript"
    assert (await ask("GET", "/map/..%2Fpage.py")).status == 404


async def test_gossip_supplies_unreachable_hosts(ask: Ask, daemon: FakeDaemon) -> None:
    daemon.current = troubled()
    daemon.host_views.told = {"02:00:00:00:00:02": "h2 has not answered within 3 s"}
    found = await data(ask)
    two = host(found, "h2")
    assert two["unknown"] == "h2 has not answered within 3 s"
    one = host(found, "h1")
    assert one["state"] == "here"
    assert two["paths"] == [[one["number"], ""]]  # it says that no frames pass
    assert host(found, "h4")["state"] == "unreachable"
    assert any("h4" in problem for problem in one["problems"])


async def test_a_host_is_awaited_until_its_first_response(ask: Ask, daemon: FakeDaemon) -> None:
    """The page must not say "no problems" before that."""
    daemon.current = troubled()
    found = await data(ask)
    assert [host(found, name).get("awaited") for name in ("h1", "h2", "h4")] == [None, True, None]


def test_a_last_known_container_has_the_names_that_its_host_would_list() -> None:
    endpoints = tuple(EndpointRecord(network=name, names=("db", "22177093765f")) for name in ("shop", ""))
    assert recorded_view(ContainerRecord(id="22177093765f", endpoints=endpoints)).names == ["db.shop", "db"]


async def test_a_host_reports_its_local_data(ask: Ask, daemon: FakeDaemon) -> None:
    daemon.current = troubled()
    path = PathView(
        peer="02:00:00:00:00:01", transport="sleeve", encrypted=True, rtt=0.1234, reason="UDP is blocked"
    )
    web = ContainerView(id="f" * 64, name="web", image="nginx", addresses=["10.32.0.7"], names=["www"])
    daemon.host_views.told = {
        "02:00:00:00:00:02": HostView(problems=["the disk is full"], paths=[path], containers=[web])
    }
    found = await data(ask)
    two = host(found, "h2")
    assert two["problems"] == ["the disk is full"]
    assert two["paths"] == [[host(found, "h1")["number"], "sleeve", 1, 0.12, None, "UDP is blocked", "", 0]]
    assert two["containers"] == [["f" * 12, "web", ["10.32.0.7"], "nginx", ["www"]]]


async def test_only_what_has_changed_is_sent_when_it_changes(ask: Ask, daemon: FakeDaemon) -> None:
    before = await data(ask)
    assert before["complete"]
    waiting = asyncio.create_task(data(ask, before["version"]))
    await asyncio.sleep(0.1)
    assert not waiting.done()
    daemon.current = with_problems(daemon.current, Problem(Code.STATE_UNWRITABLE, "something is wrong"))
    after = await waiting
    assert not after["complete"]
    assert [list(one) for one in after["sections"].values()] == [["problems", "codes", "paths", "containers"]]
    assert next(iter(after["sections"].values()))["problems"][0] == "something is wrong"


async def test_a_version_of_an_earlier_daemon_gets_the_complete_data(ask: Ask) -> None:
    for version in ("", "0123abcd-7", "x", "-", "%00-1"):
        assert (await data(ask, version))["complete"]


async def test_nothing_is_known_before_the_daemon_is_ready(ask: Ask, daemon: FakeDaemon) -> None:
    daemon.ready = False
    assert (await ask("GET", "/map/data")).status == 503


async def test_an_unreachable_host_has_its_last_known_containers(ask: Ask, daemon: FakeDaemon) -> None:
    daemon.current = troubled()
    ledger = ContainerView(id="f" * 64, name="ledger", image="postgres", addresses=["10.32.0.7"])
    daemon.host_views.recorded = {"02:00:00:00:00:04": [ledger]}
    assert host(await data(ask), "h4")["containers"] == [["f" * 12, "ledger", ["10.32.0.7"], "postgres", []]]
