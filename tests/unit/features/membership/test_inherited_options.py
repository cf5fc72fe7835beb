"""Which defaults a new host stores, depending on what its peers answer."""

import json
from dataclasses import replace
from unittest.mock import MagicMock

import pytest

from tulle.config.options import LaunchOptions, as_texts, parse_options
from tulle.config.shared_options import INHERITED
from tulle.features.membership import inherited_options
from tulle.features.membership.cluster_query import Answer
from tulle.features.membership.inherited_options import INHERITED_RECORD, inherit, to_pass_on, with_inherited
from tulle.features.membership.joining import Move
from tulle.features.membership.late_inheritance import LateInheritance
from tulle.host.state.store import Record

pytestmark = pytest.mark.gate

NEW = {"container_ipv6": "on-request", "weave_net_peers": "refuse"}
LIMITS = {"published_addresses": "10.0.0.0/8,2001:db8::7/128", "published_ports": "443,8000-8009"}
ANSWERS: dict[str, dict[str, str] | None] = {
    "old": {},
    "new": {**NEW, **LIMITS, "mtu": "1300", "of_a_later_version": "1"},
    "closed": {"published_ports": ""},
    "garbled": {"container_ipv6": "sometimes"},
    "weave": None,
}


@pytest.fixture(autouse=True)
def _peers(monkeypatch: pytest.MonkeyPatch) -> None:
    def ask(peer: str, *_: object) -> Answer:
        if peer not in ANSWERS:
            raise ConnectionRefusedError
        return Answer(ANSWERS[peer], {})

    monkeypatch.setattr(inherited_options, "ask", ask)


def values(record: Record, **flags: str) -> dict[str, str]:
    """Those that differ from the defaults of 0.15, at a later start with these flags."""
    return as_texts(with_inherited(parse_options(flags), [record]), (*INHERITED, "mtu"))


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


async def test_a_flag_takes_precedence() -> None:
    record = await inherit(LaunchOptions(peers=("new",)), None)
    flags = {"container_ipv6": "always", "weave_net_peers": "allow", "published_addresses": ""}
    assert values(record, **flags) == {"published_ports": LIMITS["published_ports"]}


async def test_the_first_choice_of_a_mode_lasts_but_an_own_limit_can_be_unset() -> None:
    options = parse_options({"peers": ["new"], "container_ipv6": "always", "published_ports": "80"})
    expected = {"weave_net_peers": "refuse", "published_addresses": LIMITS["published_addresses"]}
    assert values(await inherit(options, None)) == expected


def test_a_kubernetes_node_passes_on_no_limit_of_ports() -> None:
    assert to_pass_on(LaunchOptions(published_ports=())) == {"published_ports": ""}
    assert to_pass_on(LaunchOptions(published_ports=(), kubernetes=True)) == {}


async def test_a_damaged_record_opens_nothing() -> None:
    damaged = (await inherit(LaunchOptions(), None))._replace(value=b'{"published_ports": "many"}')
    assert INHERITED_RECORD.is_damaged(damaged)
    assert INHERITED_RECORD.substitute is not None
    repaired = damaged._replace(value=INHERITED_RECORD.substitute(damaged))
    assert values(repaired) == NEW | {"published_addresses": "127.0.0.1/32"}


async def connected_later(announced: dict[str, str], has_token: bool) -> tuple[Record, bool]:
    """A host's record after it has connected to a peer that was down at first, and whether it restarts."""
    options = LaunchOptions(peers=("down",), invitation=MagicMock() if has_token else None)
    core, move, restart = (
        MagicMock(options=options, records=[await inherit(options, None)]),
        Move(),
        MagicMock(),
    )
    core.runner.node.mesh.links.return_value = [
        MagicMock(cluster_options=text)
        for text in ("", json.dumps(ANSWERS["garbled"]), json.dumps(announced))
    ]
    LateInheritance(core, move, restart).start()
    saves = move.next([]) if move.next else [call.args[0] for call in core.runner.node.keep.call_args_list]
    record = Record(saves[0].kind, saves[0].key, saves[0].value or b"") if saves else core.records[0]
    assert not inherited_options.is_provisional([record])
    return record, restart.called


@pytest.mark.parametrize(("announced", "restarts"), [(NEW | LIMITS, True), ({}, True), (NEW, False)])
async def test_a_host_with_a_token_inherits_when_its_peer_becomes_reachable(
    announced: dict[str, str], restarts: bool
) -> None:
    record, has_restarted = await connected_later(announced, has_token=True)
    assert (values(record), has_restarted) == (announced, restarts)


async def test_a_host_that_may_be_the_first_takes_no_limits_from_a_later_one() -> None:
    record, has_restarted = await connected_later(NEW | LIMITS, has_token=False)
    assert (values(record), has_restarted) == (NEW, False)
