from unittest.mock import AsyncMock, Mock

import msgspec
import pytest

from testlib.stand_ins import async_returning
from tulle.names.hostname import is_hostname
from tulle.networks.endpoints import Container, Endpoint
from tulle.networks.network import SHARED
from tulle.runtimes.cni.protocol import Cni, CniError, Configuration, connect_request, parse

PLACE = {"CNI_NETNS": "/run/netns/a", "CNI_IFNAME": "eth0"}
ADD = {**PLACE, "CNI_COMMAND": "ADD", "CNI_CONTAINERID": "a"}
LONG = "0123456789ab" + "c" * 52


@pytest.mark.parametrize(
    ("ident", "arguments", "names"),
    [
        ("7f3a", "IgnoreUnknown=1;K8S_POD_NAMESPACE=x;K8S_POD_NAME=web-0", ["web-0"]),
        ("7f3a", "NOMAD_GROUP_NAME=cache", ["cache"]),
        ("default-web", "", ["default-web"]),
        (f"default-{LONG}", "IgnoreUnknown=1", []),
        (LONG, "", []),
        (LONG, "K8S_POD_NAME=deadbeef0123", ["deadbeef0123"]),
        ("", ";;=;IP", []),
    ],
)
def test_names_of_containers(ident: str, arguments: str, names: list[str]) -> None:
    environment = {**PLACE, "CNI_CONTAINERID": ident, "CNI_ARGS": arguments}
    assert list(connect_request(environment, Configuration()).names) == names


def test_each_job_of_nomad_is_a_project() -> None:
    jobs = [("default", "shop"), ("test", "shop"), ("default", "test-shop"), ("default", "test_shop")]
    jobs += [("default", "Shop"), ("default", "shop/periodic-1"), ("default", "x" * 99), ("x" * 99, "x")]
    arguments = (f"NOMAD_GROUP_NAME=web;NOMAD_NAMESPACE={space};NOMAD_JOB_ID={job}" for space, job in jobs)
    requests = [
        connect_request({**PLACE, "CNI_CONTAINERID": "7f3a", "CNI_ARGS": text}, Configuration())
        for text in arguments
    ]
    assert [request.names[:2] for request in requests[:2]] == [("web", "shop-web"), ("web", "test-shop-web")]
    assert len({request.project.lower() for request in requests}) == len(jobs)
    assert all(is_hostname(f"{name}.") for request in requests for name in (*request.names, request.project))


def test_null_is_an_empty_list() -> None:
    """As Nomad and others in Go write it for a container without ports."""
    text = """{"cniVersion": "1.0.0", "name": "tulle", "prevResult": null, "args": null,
        "runtimeConfig": {"ips": null, "mac": null, "portMappings": null, "aliases": {"tulle": null}}}"""
    made = connect_request({**PLACE, "CNI_CONTAINERID": "a"}, parse(text.encode()))
    assert (made.names, made.addresses, made.publishes) == (("a",), (), False)


def test_what_the_runtime_passes() -> None:
    text = """{"cniVersion": "0.4.0", "name": "tulle", "type": "tulle", "prevResult": null, "runtimeConfig":
        {"aliases": {"tulle": ["www", "web", "0123456789ab"]}, "portMappings": [{"hostPort": 1}]}}"""
    environment = {
        **PLACE,
        "CNI_CONTAINERID": LONG,
        "CNI_ARGS": "K8S_POD_NAME=web;IP=10.32.0.9;MAC=02:00:00:00:00:01",
    }
    made = connect_request(environment, msgspec.json.decode(text, type=Configuration))
    assert made.names == ("web", "www", "0123456789ab")
    assert (made.addresses, made.mac, made.publishes) == (("10.32.0.9",), "02:00:00:00:00:01", True)


@pytest.mark.gate
@pytest.mark.parametrize(("arguments", "rules"), [("TULLE_ALLOW=;IP=", ""), ("IP=", None)])
def test_empty_rules_deny_everything_like_an_empty_label(arguments: str, rules: str | None) -> None:
    assert connect_request({**PLACE, "CNI_ARGS": arguments}, Configuration()).allow == rules


@pytest.mark.gate
def test_null_rules_deny_everything() -> None:
    assert connect_request(PLACE, parse(b'{"allow": null}')).allow == ""


@pytest.mark.gate
@pytest.mark.parametrize(
    ("key", "arguments", "meant"),
    [
        *((key, "", "allow") for key in ("Allow", "alow", "allow ", "allowed", "tulle.allow", "tulle_alow")),
        *((key, "", "network") for key in ("Network", "netwrok", "networks", "tulle.network")),
        *(("type", f"IP=;{key}=web", "TULLE_ALLOW") for key in ("TULLE_ALOW", "tulle_allow", "tulle.allow")),
        *(("type", f"{key}=web", "TULLE_ALLOW") for key in ("ALLOW", "allow")),
    ],
)
def test_a_misspelt_setting_connects_no_container(key: str, arguments: str, meant: str) -> None:
    asked = parse(msgspec.json.encode({key: "web"}))  # DEL must still work
    with pytest.raises(CniError, match=f"did you mean '{meant}'"):
        connect_request({**PLACE, "CNI_ARGS": arguments}, asked)


@pytest.mark.parametrize(
    ("key", "arguments"),
    [
        *((key, "") for key in ("closed", "tulle.closed", "defaultDeny", "default-deny", "internal")),
        ("type", "TULLE_CLOSED=true"),
    ],
)
def test_a_restriction_that_only_networks_have_connects_no_container(key: str, arguments: str) -> None:
    asked = parse(msgspec.json.encode({key: True}))
    with pytest.raises(CniError, match="tulle network create"):
        connect_request({**PLACE, "CNI_ARGS": arguments}, asked)


def test_a_restriction_that_is_turned_off_is_ignored() -> None:
    asked = parse(msgspec.json.encode({"internal": False, "closed": False, "network": "shop"}))
    assert connect_request(PLACE, asked).network == "shop"
    with pytest.raises(CniError, match="did you mean 'allow'"):
        connect_request(PLACE, parse(b'{"alow": false}'))


def test_the_keys_of_runtimes_and_other_plugins_are_ignored() -> None:
    keys = "type cniVersions capabilities args ipam dns ipMasq mtu vlan logLevel log_file kubeconfig delegate"
    asked = parse(
        msgspec.json.encode(
            dict.fromkeys(keys.split(), "") | {"args": {}, "dns": {}} | {"allow": "a", "network": "b"}
        )
    )
    made = connect_request({**PLACE, "CNI_ARGS": "IgnoreUnknown=1;NOMAD_ALLOC_ID=7;TULLE_ALLOW=c"}, asked)
    assert (made.allow, made.network) == ("c", "b")


@pytest.mark.parametrize(
    ("config", "arguments"),
    [
        ({"runtimeConfig": {"ips": ["10.32.0.9", "10.32.0.8"], "mac": "02:00:00:00:00:01"}}, "IP=10.32.0.1"),
        (
            {"args": {"cni": {"ips": ["10.32.0.9", "10.32.0.8"], "mac": "02:00:00:00:00:01", "labels": []}}},
            "",
        ),
        ({"args": {"other": 1}}, "IP=10.32.0.9,10.32.0.8;MAC=02:00:00:00:00:01"),
    ],
)
def test_each_conventional_form_of_addresses_applies(config: dict[str, object], arguments: str) -> None:
    made = connect_request({**PLACE, "CNI_ARGS": arguments}, parse(msgspec.json.encode(config)))
    assert (made.addresses, made.mac) == (("10.32.0.9", "10.32.0.8"), "02:00:00:00:00:01")


@pytest.mark.parametrize("aliases", [["www"], {"shop": ["www"], "other": ["admin"]}])
def test_a_container_gets_its_aliases_on_this_network(aliases: object) -> None:
    config = parse(msgspec.json.encode({"name": "shop", "runtimeConfig": {"aliases": aliases}}))
    assert connect_request({**PLACE, "CNI_CONTAINERID": "web"}, config).names == ("web", "www")


@pytest.mark.parametrize(
    ("passed", "named"),
    [
        ({"portMappings": [{"hostPort": 80}]}, "portmap"),
        ({"bandwidth": {"IngressRate": 1000}}, "bandwidth"),
        ({"ipRanges": [[{"subnet": "10.1.2.0/24"}]]}, "ipRanges"),
        ({"deviceID": "0000:04:00.5"}, "deviceID"),
        ({"infinibandGUID": "c2:11:22:33:44:55:66:77"}, "infinibandGUID"),
    ],
)
async def test_what_would_have_no_effect_is_refused(passed: dict[str, object], named: str) -> None:
    text, connecting = msgspec.json.encode({"portmap": False, "runtimeConfig": passed}), AsyncMock()
    succeeded, printed = await Cni(connecting, "tulle").call(ADD, text)
    assert not succeeded
    assert named in msgspec.json.decode(printed)["msg"]
    connecting.connect.assert_not_called()


async def test_the_runtime_gets_the_dns_settings_that_were_asked_for() -> None:
    endpoint = Endpoint(Container("a", "", ""), SHARED, (), "", "eth0", "veth", 1)
    connecting = Mock(connect=async_returning(endpoint), search_domains=lambda: ["tulle.internal"])
    passed = {"dns": {"Servers": ["192.0.2.1"], "Searches": None}, "cgroupPath": "/a", "portMappings": []}
    text = msgspec.json.encode({"portmap": False, "dns": {"options": ["ndots:2"]}, "runtimeConfig": passed})
    _, printed = await Cni(connecting, "tulle").call(ADD, text)
    wanted = {"search": ["tulle.internal"], "nameservers": ["192.0.2.1"], "options": ["ndots:2"]}
    assert msgspec.json.decode(printed)["dns"] == wanted
