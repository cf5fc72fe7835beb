"""Every label of a container and every network option, valid or not, is in effect or reported."""

from ipaddress import IPv4Interface

import msgspec
import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from testlib.problem_codes import provoked
from tulle.core.containers.inventory import ContainerInfo, Inventory, RunState, Runtime
from tulle.errors import UserError
from tulle.events import Save
from tulle.features.discovery.replicas import unintended_replicas
from tulle.features.labels.feature import check_labels
from tulle.features.policy.effective_rules import OPEN, UNDECIDED, Access, Decision, decide
from tulle.features.policy.store import NOTHING, StoredPolicy
from tulle.features.published_ports.desired_backend import desired_backend
from tulle.features.published_ports.port_status import OpenPorts
from tulle.features.traefik.http_backends import desired_http_backend
from tulle.host.containers.local_data import DataMount
from tulle.host.state.store import Record
from tulle.networks import options
from tulle.networks.endpoints import Container, Endpoint, Endpoints
from tulle.networks.network import SHARED, Network
from tulle.problems import Code
from tulle.resources.labels import Labels, nearest
from tulle.resources.policy import ALLOW_ALL, parse_rules
from tulle.runtimes.docker.plugin import unapplied_options
from tulle.runtimes.docker.plugin.networks.copy_settings import definition
from tulle.runtimes.docker.plugin.networks.engine_networks import ListedNetwork
from tulle.runtimes.docker.plugin.networks.network_problems import ignored_options
from tulle.runtimes.docker.plugin.networks.network_records import SWARM, check_options
from tulle.runtimes.docker.plugin.protocol.plugin_messages import GENERIC, NetworkCreation

ALLOW, PUBLISH, REPLICATED = "tulle.allow", "tulle.publish", "tulle.replicated"
RULE = "traefik.http.routers.shop.rule"
MISSPELT_ALLOW = [
    "tulle.alow",
    "Tulle.Allow",
    "tulle.allow ",
    "tulle.allow: web:80",
    "tulle_allow",
    "tule.allow",
]
OPEN_PORTS = OpenPorts([range(443, 444), range(1024, 65536)], [6783])
ISOLATED = Network(name="shop", subnet="172.20.0.0/24")
INTERNAL = Network(name="back", subnet="172.21.0.0/24", internal=True)
COMPOSE = {"com.docker.compose.service": "db", "com.docker.compose.project": "shop"}

KEYS = st.one_of(
    st.sampled_from([ALLOW, PUBLISH, REPLICATED, RULE]),
    st.sampled_from([*MISSPELT_ALLOW, "tulle.publsh", "tulle.mtu", "traefik.http.routers.shop.rul"]),
    st.text(max_size=12).map("tulle{}".format),
)
VALUES = st.one_of(
    st.sampled_from(
        ["443:80", "22", "443-445", "6783", "80;81", "web:80", "web:http", "true", "Host(`shop`)"]
    ),
    st.text(min_size=1, max_size=20).filter(str.strip),
)

LARGEST_MTU = 1376
ICC = "com.docker.network.bridge.enable_icc"
SWITCHES = {"true": True, "Yes": True, "1": True, "false": False, "NO": False, "0": False}
OPTION_NAMES = st.one_of(
    st.sampled_from([*options.ALL, SWARM, ICC, "tulle.mut", "mtu", "com.docker.network.bridge.name"]),
    st.text(max_size=12).map("x{}".format),
)
OPTIONS = st.lists(
    st.one_of(
        st.tuples(st.sampled_from(options.MTU), st.sampled_from(["576", "1200", "1376", "1377", "1500"])),
        st.tuples(
            st.sampled_from([*options.MULTICAST, *options.IPV6, options.CLOSED, ICC]),
            st.sampled_from(list(SWITCHES)),
        ),
        st.tuples(OPTION_NAMES, st.sampled_from(["575", "-1", "1200 ", "1200", "true", "maybe", "a\nb"])),
    ),
    max_size=3,
).map(dict)


def endpoint_on(network: Network) -> Endpoint:
    address = IPv4Interface((network.range.network_address + 2, 24) if network.isolated else "10.32.0.2/12")
    return Endpoint(Container("c", "ns", "ref"), network, (address,), "", "eth0", f"tl{network.name}", 5)


def running(labels: Labels, name: str = "db", volumes: tuple[str, ...] = ()) -> ContainerInfo:
    data = tuple(DataMount(each) if each.startswith("/") else DataMount("/volume", each) for each in volumes)
    return ContainerInfo(
        id="c", runtime=Runtime.DOCKER, name=name, labels=labels, state=RunState.RUNNING, data=data
    )


def policy_of(labels: Labels, stored: StoredPolicy = NOTHING, **facts: bool) -> Decision:
    return decide(stored, None, labels, **{"default_deny": False} | facts)


@settings(max_examples=200, derandomize=True)
@given(
    merged=st.dictionaries(KEYS, VALUES, min_size=1, max_size=3),
    networks=st.lists(st.sampled_from([SHARED, ISOLATED, INTERNAL]), max_size=2, unique_by=id),
    image_exists=st.sampled_from([True, True, True, False]),
)
def test_each_label_is_in_effect_or_reported(
    merged: dict[str, str], networks: list[Network], image_exists: bool
) -> None:
    labels = Labels.of(merged, ()) if image_exists else Labels.without_image(merged, "its image is gone")
    container, endpoints = running(labels), list(map(endpoint_on, networks))
    policy, backend = policy_of(labels), desired_backend(container, endpoints, OPEN_PORTS)
    site = desired_http_backend(container, endpoints, lambda endpoint: ALLOW_ALL)
    general = check_labels(container, bool(endpoints))
    replicas = unintended_replicas(container, endpoints, lambda name, endpoint: set())
    for item in filter(None, [*general, *backend.unapplied, *replicas, site.invalid, site.unreachable]):
        assert all([item.subject, item.reason, item.remedy])
        assert "\n" not in str(item)
    if merged.keys() & {ALLOW, *MISSPELT_ALLOW}:
        assert policy.access is Access.BY_RULES, "policy fails closed"
    if not image_exists:
        assert not any([backend.requests, site.labelled, policy.rules])
        assert general or site.unreachable
        return
    for key, value in merged.items():
        is_named = any(key in item.subject or repr(key) in item.subject for item in general)
        if key.startswith("traefik."):
            assert (site.labelled and site.labelled.labels[key] == value) or site.invalid or site.unreachable
        elif key == ALLOW and endpoints:
            assert policy.rules == () if policy.problem else policy.rules == parse_rules(value)
        elif key == PUBLISH and endpoints:
            assert backend.unapplied or (backend.requests and value not in ("22", "443-445", "6783", "80;81"))
        elif key == REPLICATED and endpoints:
            assert replicas or value.strip().lower() in ("true", "false", "yes", "no", "on", "off", "0", "1")
        else:
            assert is_named


@settings(max_examples=300, derandomize=True)
@example(chosen=dict(zip(options.MULTICAST, ["1", "0"], strict=True)), ipam_options={}, ipam_driver="tulle")
@example(chosen={options.IPV6[1]: "false"}, ipam_options={}, ipam_driver="tulle")
@given(
    chosen=OPTIONS,
    ipam_options=st.dictionaries(OPTION_NAMES, st.just("1"), max_size=1),
    ipam_driver=st.sampled_from(["default", "tulle"]),
)
def test_each_network_option_is_in_effect_refused_or_reported(
    chosen: dict[str, str], ipam_options: dict[str, str], ipam_driver: str
) -> None:
    ipam = {"Driver": ipam_driver, "Config": [{"Subnet": "10.40.0.0/24"}], "Options": ipam_options}
    body = {"Id": "n1", "Name": "shop", "Driver": "tulle", "IPAM": ipam, "Options": chosen}
    listed = msgspec.convert(body, ListedNetwork)
    refusal = ""
    try:
        record = listed.as_network("tulle", LARGEST_MTU, multicast=True)
        check_options(NetworkCreation("n1", {GENERIC: chosen}), record)
    except UserError as error:
        refusal = str(error)
    if refusal:
        synonyms = (options.MTU, options.MULTICAST, options.IPV6)
        main_names = [names[0] for names in synonyms if chosen.keys() & names]
        assert any(repr(name)[1:-1] in refusal for name in (*chosen, *main_names))
        return
    reported = list(unapplied_options.of_network(listed, is_isolated=record.isolated is not None))
    assert all(item.reason and item.remedy and "\n" not in str(item) for item in reported)
    subjects = {item.subject for item in reported}
    for name in ipam_options:
        is_reported = f"the IPAM option {name!r} of the network shop" in subjects
        assert is_reported != name.startswith("com.docker.")
    network = SHARED if record.isolated is None else definition(listed, record, "h1", in_shared_range=True)
    switches = {
        **dict.fromkeys(options.MULTICAST, record.multicast),
        **dict.fromkeys(options.IPV6, network.ipv6),
        options.CLOSED: network.closed,
        ICC: True,
    }
    for name, value in chosen.items():
        if name == "com.docker.network.bridge.name":
            assert name in provoked(Code.SETTING_IGNORED, ignored_options([listed]))
            continue
        if any(name in names[1:] and len(chosen.keys() & names) > 1 for names in (options.MTU, options.IPV6)):
            continue  # Docker may set these itself, so one that is overridden gives no cause for a report
        if (name, value) == ("com.docker.network.driver.mtu", "1500"):  # stands for the default
            is_in_effect = record.mtu is None
        elif name in options.MTU:
            is_in_effect = str(record.mtu) == value
        else:
            is_in_effect = name in switches and switches[name] == SWITCHES.get(value)
        assert is_in_effect != (f"the option {name!r} of the network shop" in subjects), name


@pytest.mark.gate
@pytest.mark.parametrize("key", MISSPELT_ALLOW)
def test_a_misspelt_allow_label_allows_nobody(key: str) -> None:
    decision = policy_of(Labels.of({key: "web"}, ()))
    assert (decision.access, decision.rules, nearest(key)) == (Access.BY_RULES, (), ALLOW)


@pytest.mark.parametrize("key", ["tulle.publsh", "TULLE.PUBLISH", "tulle.ports", "tulle.mtu", "nginx.allow"])
def test_other_labels_leave_a_container_open(key: str) -> None:
    assert policy_of(Labels.of({key: "80"}, ())) == OPEN


@pytest.mark.gate
def test_the_label_of_the_image_restricts_but_never_opens() -> None:
    labels = Labels.of({ALLOW: "web"}, [(ALLOW, "web")])
    assert policy_of(labels).rules == parse_rules("web")
    assert policy_of(labels, default_deny=True)[:2] == (Access.BY_RULES, ())


def test_an_ambiguous_label_has_its_narrower_meaning_and_is_reported() -> None:
    decision = policy_of(Labels.of({ALLOW: "web,backup:5432"}, ()))
    assert decision.rules == parse_rules("web:5432, backup:5432")
    assert "write 'web:5432, backup:5432', or 'web, backup:5432' for all ports" in str(decision.problem)


def test_a_key_in_reverse_dns_style_closes_a_container() -> None:
    assert "resembles" in str(policy_of(Labels.of({f"com.{ALLOW}": "web"}, ())).problem)


def test_labels_that_are_not_known_close_a_container() -> None:
    assert policy_of(Labels.unread({ALLOW: "web"})) == UNDECIDED
    assert policy_of(Labels.unread(COMPOSE)) == OPEN
    unreadable = Labels(error="the database is damaged")
    assert policy_of(unreadable)[:2] == (Access.BY_RULES, ())
    assert "the database is damaged" in str(check_labels(running(unreadable), True)[0])


def test_what_version_0_6_has_stored_outlasts_the_image() -> None:
    labels = Labels.without_image({ALLOW: "web"}, "its image is gone")
    assert policy_of(labels, StoredPolicy(label="web")).rules == parse_rules("web")
    assert policy_of(labels, StoredPolicy(of_image=True)) == OPEN


def test_the_origin_of_labels_is_stored_but_not_the_run_state() -> None:
    saves: list[Save] = []
    container = running(Labels.of({ALLOW: "web", PUBLISH: "80"}, [(PUBLISH, "80")]))
    Inventory(Endpoints(), keep=saves.append).put(container)
    (restored,) = Inventory(Endpoints(), [Record(save.kind, save.key, save.value or b"") for save in saves])
    assert (restored.labels, restored.state) == (container.labels, RunState.UNKNOWN)


@pytest.mark.parametrize(
    ("rules", "reachable"), [("web", False), ("outside:81", False), ("outside:80", True)]
)
def test_traefik_needs_a_rule_for_hosts(rules: str, reachable: bool) -> None:
    container = running(Labels.of({RULE: "Host(`shop`)"}, ()))
    site = desired_http_backend(container, [endpoint_on(SHARED)], lambda endpoint: parse_rules(rules))
    assert (site.unreachable is None) == reachable


def test_a_container_in_the_network_of_another_is_not_told_to_connect() -> None:
    container = msgspec.structs.replace(running(Labels.of({RULE: "Host(`shop`)"}, ())), network_of="vpn")
    reported = desired_http_backend(container, [], lambda endpoint: None).unreachable
    assert reported is not None
    assert reported.remedy == "give the labels to that container, or to the pod"


@pytest.mark.parametrize(
    ("name", "volumes", "more", "warns"),
    [
        ("database", (), {}, True),
        ("shop-db-1", ("shop_data",), {}, True),
        ("shop_db_2", ("shop_data",), {}, True),
        ("shop-db-1", ("ab" * 32,), {}, True),
        ("shop-db-1", ("/srv/shop/data",), {}, True),
        ("shop-db-1", (), {}, False),
        ("database", (), {"tulle.hosts": "*"}, False),
        ("database", ("shop_data",), {REPLICATED: "true"}, False),
        ("task", ("shop_data",), {"com.docker.compose.oneoff": "True"}, False),
    ],
)
def test_a_service_that_exists_once(
    name: str, volumes: tuple[str, ...], more: dict[str, str], warns: bool
) -> None:
    container, endpoints = running(Labels.of(COMPOSE | more, ()), name, volumes), [endpoint_on(ISOLATED)]
    other_host = {"database": {"h2"}, "task": {"h2"}, "shop-db-1": {"h2"}}
    assert (
        bool(unintended_replicas(container, endpoints, lambda name, _: other_host.get(name, set()))) == warns
    )
    assert not unintended_replicas(container, endpoints, lambda name, _: set())
