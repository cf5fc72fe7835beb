"""Which defaults a new host stores, depending on what its peers answer."""

import json
from dataclasses import replace
from unittest.mock import AsyncMock, MagicMock

import pytest

from testlib.stand_ins import UNUSED
from tulle.config.options import LaunchOptions, as_texts, parse_options
from tulle.errors import UserError
from tulle.features.membership import inherited_options
from tulle.features.membership.cluster_query import OMITTED, Answer, options_in
from tulle.features.membership.inherited_options import INHERITED_RECORD, inherit, to_pass_on, with_inherited
from tulle.features.membership.late_inheritance import LateInheritance
from tulle.host.state.store import Record
from tulle.problems import Code

pytestmark = pytest.mark.gate

NEW = {"container_ipv6": "on-request", "weave_net_peers": "refuse"}
LIMITS = {"published_addresses": "10.0.0.0/8,2001:db8::7/128", "published_ports": "443,8000-8009"}
KNOWS = {"knows_port_limits": "true"}
ANSWERS: dict[str, dict[str, str] | None] = {
    "old": {},
    "new": {**NEW, **LIMITS, **KNOWS, "mtu": "1300", "of_a_later_version": "1"},
    "open": NEW | KNOWS,
    "waiting": NEW | {"knows_port_limits": "false"},
    "closed": {"published_ports": "", **KNOWS},
    "garbled": {"container_ipv6": "sometimes", **KNOWS},
    "weave": None,
}


@pytest.fixture(autouse=True)
def _peers(monkeypatch: pytest.MonkeyPatch) -> None:
    def ask(peer: str, *_: object) -> Answer:
        if peer not in ANSWERS:
            raise ConnectionRefusedError
        return Answer(options_in("" if peer == "weave" else json.dumps(ANSWERS[peer])), {})

    monkeypatch.setattr(inherited_options, "ask", ask)


def values(record: Record, **flags: str) -> dict[str, str]:
    """Those that differ from the defaults of 0.15, at a later start with these flags."""
    options = with_inherited(parse_options(flags), [record])
    return dict((as_texts(options, ["mtu"]) | to_pass_on(options)).items() - OMITTED.items())


@pytest.mark.parametrize(
    ("peers", "expected"),
    [
        ("", NEW),
        ("down garbled", NEW),
        ("down old new", {}),
        ("new old", NEW | LIMITS),
        ("closed", {"published_ports": ""}),
        ("weave", {"container_ipv6": "on-request"}),
        ("weave old", {}),
    ],
)
async def test_the_first_tulle_host_that_responds_decides(peers: str, expected: dict[str, str]) -> None:
    assert values(await inherit(LaunchOptions(peers=tuple(peers.split())), None)) == expected


async def test_an_upgraded_host_that_has_lost_its_state_keeps_its_defaults() -> None:
    options = LaunchOptions(peers=("down",), is_upgraded=True)
    assert values(await inherit(options, None)) == {}
    assert values(await inherit(replace(options, peers=("new",)), None)) == NEW | LIMITS


def test_a_host_without_a_record_keeps_the_old_defaults_and_announces_them() -> None:
    assert (LaunchOptions().container_ipv6, LaunchOptions().weave_net_peers) == ("on-request", "refuse")
    announced = json.loads(inherited_options.for_handshake(with_inherited(LaunchOptions(), [])))
    assert announced == {"container_ipv6": "always", "weave_net_peers": "allow"} | KNOWS


async def test_a_flag_takes_precedence() -> None:
    record = await inherit(LaunchOptions(peers=("new",)), None)
    flags = {"container_ipv6": "always", "weave_net_peers": "allow", "published_addresses": ""}
    assert values(record, **flags) == {"published_ports": LIMITS["published_ports"]}


async def test_the_first_choice_of_a_mode_lasts_but_an_own_limit_can_be_unset() -> None:
    options = parse_options({"peers": ["new"], "container_ipv6": "always", "published_ports": "80"})
    expected = {"weave_net_peers": "refuse", "published_addresses": LIMITS["published_addresses"]}
    assert values(await inherit(options, None)) == expected


def test_a_kubernetes_node_passes_on_no_limit_of_ports() -> None:
    assert to_pass_on(LaunchOptions(published_ports=())) == NEW | {"published_ports": ""}
    assert to_pass_on(LaunchOptions(published_ports=(), kubernetes=True)) == NEW


async def test_a_damaged_record_opens_nothing() -> None:
    damaged = (await inherit(LaunchOptions(), None))._replace(value=b'{"published_ports": "many"}')
    assert INHERITED_RECORD.is_damaged(damaged)
    assert INHERITED_RECORD.substitute is not None
    repaired = damaged._replace(value=INHERITED_RECORD.substitute(damaged))
    assert values(repaired) == NEW | {"published_addresses": "127.0.0.1/32"}


@pytest.mark.parametrize(
    ("peers", "awaits"),
    [
        *((peers, True) for peers in ("down", "old", "waiting", "garbled", "garbled weave", "weave garbled")),
        *((peers, False) for peers in ("", "down new", "garbled open", "weave down")),
    ],
)
async def test_ports_stay_closed_while_the_limits_are_unknown(peers: str, awaits: bool) -> None:
    record = await inherit(LaunchOptions(peers=tuple(peers.split())), None)
    assert with_inherited(LaunchOptions(), [record]).awaits_port_limits == awaits
    chosen = parse_options({"published_addresses": "0.0.0.0/0"})
    assert not with_inherited(chosen, [record]).awaits_port_limits


async def test_invalid_options_are_logged_and_loosen_nothing(caplog: pytest.LogCaptureFixture) -> None:
    record = await inherit(LaunchOptions(peers=("down", "garbled", "weave"), is_upgraded=True), None)
    assert values(record) == NEW
    assert [entry.levelname for entry in caplog.records if "sometimes" in entry.message] == ["WARNING"]
    with pytest.raises(UserError, match="cannot be read"):
        options_in("{")  # which must not pass for Weave Net


async def connected_later(
    peers: str,
    neighbours: str,
    addresses: str | None = None,
    has_token: bool = False,
    reaches_all: bool = False,
    seeds: str = "",
) -> tuple[str, dict[str, str]]:
    """What a new host does when it has connected to these neighbours, and its options afterwards.

    ``addresses``: the neighbours' response to the request for their ``--published-addresses``.
    ``seeds``: the hosts that have bootstrapped IPAM.
    """
    options = LaunchOptions(peers=tuple(peers.split()), invitation=UNUSED if has_token else None)
    core = MagicMock(options=options, records=[await inherit(options, None)], pending_restart=None)
    mesh, restart, open_ports = core.runner.node.mesh, core.restart, MagicMock()
    mesh.links.return_value = [
        MagicMock(peer=name, cluster_options="" if name == "weave" else json.dumps(ANSWERS[name]))
        for name in neighbours.split()
    ]
    mesh.target_views.return_value = [MagicMock(peer="peer")]
    mesh.neighbours = {*neighbours.split(), *(["peer"] if reaches_all else [])}
    core.runner.node.hosts.me, core.runner.node.ipam.ring.seeds = "me", tuple(seeds.split())
    response = UserError("no response") if addresses is None else addresses
    core.rpc.call_each = AsyncMock(side_effect=lambda asked, *_: dict.fromkeys(asked, response))
    inheritance = LateInheritance(core, open_ports)
    await inheritance._inherit()
    kept = [call.args[0] for call in core.runner.node.keep.call_args_list]
    saves = restart.call_args.args[0]([]) if restart.called else kept
    record = Record(saves[0].kind, saves[0].key, saves[0].value or b"") if saves else core.records[0]
    assert restart.called + open_ports.called == (inherited_options.what_is_missing([record]) is None)
    if inheritance.problem is not None:
        assert (inheritance.problem.code, saves) == (Code.OPTIONS_DIFFER, [])
        return "reports", values(record)
    return "restarts" if restart.called else "opens" if open_ports.called else "waits", values(record)


@pytest.mark.parametrize("has_token", [False, True])
async def test_a_host_inherits_when_its_peer_becomes_reachable(has_token: bool) -> None:
    assert await connected_later("down", "weave garbled new", None, has_token) == ("restarts", NEW | LIMITS)
    assert await connected_later("down", "open", None, has_token) == ("opens", NEW)
    assert await connected_later("down", "garbled", None, has_token, reaches_all=True) == ("reports", NEW)


async def test_only_a_host_with_a_token_takes_looser_defaults_later() -> None:
    assert await connected_later("down", "old", "", has_token=True) == ("restarts", {})
    assert await connected_later("down", "old", "") == ("opens", NEW)


async def test_a_host_that_announces_no_limits_is_asked_for_its_addresses() -> None:
    assert await connected_later("old", "old", "10.0.0.0/8") == (
        "restarts",
        {"published_addresses": "10.0.0.0/8"},
    )
    assert await connected_later("old", "old", "") == ("opens", {})
    assert await connected_later("old", "old", "many") == ("reports", {})
    assert await connected_later("down", "old", None, reaches_all=True) == ("waits", NEW)


async def test_new_hosts_that_list_each_other_open_their_ports() -> None:
    assert await connected_later("down", "waiting", reaches_all=True) == ("opens", NEW)
    assert await connected_later("waiting", "waiting", "") == ("opens", NEW)
    # The cluster's older hosts may be down.
    assert await connected_later("down", "waiting") == ("waits", NEW)
    assert await connected_later("waiting", "waiting", reaches_all=True) == ("waits", NEW)


async def test_a_new_cluster_does_not_wait_for_a_host_that_it_was_founded_without() -> None:
    assert await connected_later("down", "waiting", seeds="me waiting") == ("opens", NEW)
    assert await connected_later("down", "waiting new", seeds="me waiting") == ("restarts", NEW | LIMITS)
    for seeds in ("me", "me waiting absent", "waiting absent"):
        assert await connected_later("down", "waiting", seeds=seeds) == ("waits", NEW)
    assert await connected_later("down", "waiting", has_token=True, seeds="me waiting") == ("waits", NEW)


def test_a_kubernetes_node_takes_no_ipv6_default_from_its_record() -> None:
    record = Record(
        "daemon", "inherited-options", b'{"container_ipv6":"on-request","weave_net_peers":"refuse"}'
    )
    options = with_inherited(LaunchOptions(kubernetes=True), [record])
    assert (options.ipv6_by_default, options.weave_net_peers) == (True, "refuse")
