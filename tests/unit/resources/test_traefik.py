"""The configuration of Traefik, from labels."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from tulle.errors import UserError
from tulle.resources.traefik import Labelled, Options, configuration, parse_labels, without_effect

pytestmark = pytest.mark.gate


def container(address: str = "10.32.0.1", name: str = "web", **labels: str) -> Labelled:
    return Labelled(name, address, {f"traefik.{key.replace('_', '.')}": one for key, one in labels.items()})


def test_a_router_alone_gets_a_service_with_all_healthy_replicas() -> None:
    replicas = [container(f"10.32.0.{number}", http_routers_shop_rule="Path(`/a,b`)") for number in (3, 2, 1)]
    servers = [{"url": "http://10.32.0.1:80"}, {"url": "http://10.32.0.3:80"}]
    assert configuration(replicas, lambda addresses: {*addresses} - {"10.32.0.2"}) == {
        "http": {
            "routers": {"shop": {"rule": "Path(`/a,b`)", "service": "web"}},
            "services": {"web": {"loadbalancer": {"servers": servers}}},
        }
    }


def test_lists_and_options_in_any_case() -> None:
    labels = {
        "traefik.HTTP.Routers.Shop.entryPoints": "web, secure",
        "traefik.http.routers.Shop.TLS": "true",
        "traefik.http.routers.Shop.tls.domains[10].main": "c",
        "traefik.http.routers.Shop.tls.domains[2].sans": "a,b",
        "traefik.http.services.app.loadBalancer.server.Port": "8443",
        "traefik.http.services.app.loadBalancer.server.scheme": "https",
        "traefik.http.middlewares.m.errors.status": "500-599,404",
        "traefik.udp.services.dns.loadbalancer.server.port": "53",
        "traefik.docker.network": "tulle",
    }
    router = {
        "entrypoints": ["web", "secure"],
        "tls": {"domains": [{"sans": ["a", "b"]}, {"main": "c"}]},
        "service": "app",
    }
    assert configuration([Labelled("web", "10.32.0.1", labels)]) == {
        "http": {
            "routers": {"Shop": router},
            "services": {"app": {"loadbalancer": {"servers": [{"url": "https://10.32.0.1:8443"}]}}},
            "middlewares": {"m": {"errors": {"status": ["500-599", "404"]}}},
        },
        "udp": {"services": {"dns": {"loadbalancer": {"servers": [{"address": "10.32.0.1:53"}]}}}},
    }


def copied(number: int, name: str, rule: str, router: str = "web", user: str = "a:b") -> Labelled:
    labels = {
        f"http.routers.{router}.rule": rule,
        f"http.routers.{router}.middlewares": "auth@docker",
        "http.middlewares.auth.basicauth.users": user,
        "http.services.web.loadbalancer.server.port": "80",
    }
    return container(f"10.32.0.{number}", name, **labels)


def sites(*containers: Labelled) -> dict[str, tuple[list[str], list[str]]]:
    """For each rule, the last digits of its servers' addresses, and its users."""
    http = configuration(containers)["http"]
    return {
        router["rule"]: (
            [server["url"][-4] for server in http["services"][router["service"]]["loadbalancer"]["servers"]],
            http["middlewares"][router["middlewares"][0]]["basicauth"]["users"],
        )
        for router in http["routers"].values()
    }


@pytest.mark.parametrize("router", ["web", "shop"])
def test_sites_with_copied_labels_stay_apart(router: str) -> None:
    shops = [copied(number, f"shop-{number}", "shop", router, "c:d") for number in (2, 3)]
    assert sites(copied(1, "blog", "blog"), *shops) == {
        "blog": (["1"], ["a:b"]),
        "shop": (["2", "3"], ["c:d"]),
    }


@pytest.mark.parametrize("provider", ["", "@docker"])
def test_references_between_containers_stay_in_their_project(provider: str) -> None:
    def project(name: str, number: int) -> list[Labelled]:
        router = {"rule": name, "middlewares": f"auth{provider}", "service": f"web{provider}"}
        services = {
            "app": {"traefik.http.services.web.loadbalancer.server.port": "80"},
            "front": {f"traefik.http.routers.web.{key}": value for key, value in router.items()},
            "login": {"traefik.http.middlewares.auth.basicauth.users": f"{name}:secret"},
        }
        return [
            Labelled(f"{service}-{name}", f"10.32.0.{last}", labels, name)
            for last, (service, labels) in enumerate(services.items(), number)
        ]

    assert sites(*project("blog", 1), *project("shop", 4)) == {
        "blog": (["1"], ["blog:secret"]),
        "shop": (["4"], ["shop:secret"]),
    }


def test_each_replica_serves_its_own_rule_during_a_rolling_update() -> None:
    assert sites(copied(2, "app", "new"), copied(1, "app", "old")) == {
        "old": (["1"], ["a:b"]),
        "new": (["2"], ["a:b"]),
    }


def test_a_container_that_is_turned_off() -> None:
    assert configuration([container(enable="False", http_routers_shop_rule="x")]) == {}


@pytest.mark.parametrize(
    ("key", "value"),
    [
        ("http.routers.blog.entrypoint", "web"),
        ("http.router.blog.rule", "x"),
        ("http.routers.blog.priority", "high"),
        ("http.routers.blog.tls.domains", "a"),
        ("http.routers.blog.rule[0]", "x"),
        ("http.routers.blog.rule", "\x7f"),
        ("http.routers.blog.rule", "x" * 100_000),
        ("http.services.blog.loadbalancer.passhostheader", "yes"),
        ("http.services.blog.loadbalancer.healthcheck.interval", "1 min"),
        ("http.middlewares.m.basicauth", "true"),
        ("udp.routers.blog.rule", "x"),
        ("http.routers.blog.middleware", "login"),
        ("http.routers.blog.basicauth.users", "a:b"),
    ],
    ids=range(13),
)
def test_a_container_with_a_label_that_traefik_refuses_is_left_out(key: str, value: str) -> None:
    right = container(http_routers_shop_rule="x")
    wrong = Labelled("blog", "10.32.0.2", {"traefik.http.routers.other.rule": "y", f"traefik.{key}": value})
    assert configuration([right, wrong]) == configuration([right])


def test_headers_and_plugins_have_any_options() -> None:
    labels = {
        "traefik.http.middlewares.a.headers.customRequestHeaders.Users": "a,b",
        "traefik.http.middlewares.b.plugin.Block.allowedIPs[1]": "y",
        "traefik.http.middlewares.b.plugin.Block.allowedIPs[0]": "x",
    }
    assert configuration([Labelled("web", "10.32.0.1", labels)])["http"]["middlewares"] == {
        "a": {"headers": {"customrequestheaders": {"Users": "a,b"}}},
        "b": {"plugin": {"Block": {"allowedIPs": ["x", "y"]}}},
    }


WORDS = st.sampled_from(["loadbalancer", "server", "servers", "servers[0]", "port", "service", "sans", ""])
KEYS = st.builds(
    "traefik.http.{}.a.{}".format,
    st.sampled_from(["routers", "services"]),
    st.lists(WORDS, min_size=1, max_size=4).map(".".join),
)


@given(st.lists(st.dictionaries(KEYS, st.just("1")), max_size=3))
def test_no_labels_hide_the_sites_of_others(odd: list[dict[str, str]]) -> None:
    containers = [*(Labelled("odd", "10.32.0.2", one) for one in odd), container(http_routers_shop_rule="x")]
    assert "shop" in configuration(containers)["http"]["routers"]


def site(more: dict[str, str]) -> Options:
    labels = {"http.routers.shop.rule": "x"} | more
    return configuration([container(**labels)])


@pytest.mark.parametrize(
    ("labels", "router"),
    [
        ({"tls": ""}, {"tls": "true"}),
        ({"tls": "false", "tls.certresolver": "acme"}, {"tls": "false"}),
        ({"middlewares": ""}, {"middlewares": []}),
        ({"service": ""}, {}),
        ({"priority": "+5"}, {"priority": "+5"}),
    ],
)
def test_values_mean_the_same_as_for_the_docker_provider(labels: dict[str, str], router: Options) -> None:
    found = site({f"http.routers.shop.{key}": value for key, value in labels.items()})
    assert found["http"]["routers"]["shop"] == {"rule": "x", "service": "web"} | router


@pytest.mark.parametrize("duration", ["-1", "-1ms", "0", ".5s", "100000ms", "1h30m"])
def test_durations_and_empty_server_options(duration: str) -> None:
    options = {"responseforwarding.flushinterval": duration, "server.port": "", "server.scheme": ""}
    found = site({f"http.services.shop.loadbalancer.{key}": value for key, value in options.items()})
    assert found["http"]["services"]["shop"]["loadbalancer"] == {
        "responseforwarding": {"flushinterval": duration},
        "servers": [{"url": "http://10.32.0.1:80"}],
    }


def test_names_of_the_docker_provider_find_what_any_container_defines() -> None:
    shared = container(name="auth", **{"http.middlewares.auth.basicauth.users": "a:b"})
    labels = {
        "http.routers.shop.middlewares": "auth@docker, all@docker, other@docker, auth@file",
        "http.routers.shop.service": "shop@docker",
        "http.services.shop.loadbalancer.server.port": "80",
        "http.middlewares.all.chain.middlewares": "auth@docker",
    }
    found = configuration([shared, container(**labels)])["http"]
    middlewares = ["auth", "all", "other@docker", "auth@file"]
    assert found["routers"]["shop"] == {"middlewares": middlewares, "service": "shop"}
    assert found["middlewares"]["all"] == {"chain": {"middlewares": ["auth"]}}


def test_a_default_certificate() -> None:
    found = site({"tls.stores.default.defaultgeneratedcert.resolver": "acme"})
    assert found["tls"] == {"stores": {"default": {"defaultgeneratedcert": {"resolver": "acme"}}}}


def test_each_rejected_label_is_explained() -> None:
    wrong = container(enable="no", http_routers_a_priority="high", http_routers_a_rules="x")
    with pytest.raises(UserError, match=r"enable is not true.*priority is not a number.*rules' is not an"):
        parse_labels(wrong.labels)


def test_labels_that_traefik_skips_leave_the_site_and_are_explained() -> None:
    skipped = {"http.serverstransports.lax.insecureskipverify": "true"}
    assert site(skipped) == site({})
    assert without_effect(container(http_routers_blog_tls="true", **skipped).labels) == [
        "traefik.http.serverstransports.lax.insecureskipverify is read only from files",
        "the router blog has no rule",
    ]


def test_the_options_of_traefik_3_8() -> None:
    found = site({"http.routers.shop.respondingTimeouts.readTimeout": "600s"})
    assert found["http"]["routers"]["shop"]["respondingtimeouts"] == {"readtimeout": "600s"}
    tap = {"http.middlewares.audit.tap.request.service": "log@docker"}
    found = site(tap | {"http.services.log.loadbalancer.server.port": "81"})
    assert found["http"]["middlewares"] == {"audit": {"tap": {"request": {"service": "log"}}}}


@pytest.mark.parametrize(
    "key",
    [
        "http.routers.shop.earlyhints.enabled",
        "http.services.shop.loadbalancer.warmup",
        "http.middlewares.zip.compress.level",
    ],
)
def test_a_later_option_leaves_the_site_and_is_reported(key: str) -> None:
    known = {"http.middlewares.zip.compress": "true"}
    assert site(known | {key: "1"}) == site(known)
    assert without_effect(container(**known, **{key: "1"}).labels) == [
        f"'traefik.{key}' is not an option of Traefik 3.8"
    ]


@pytest.mark.parametrize(
    "guard",
    [
        {"http.middlewares.guard.oidc.issuer": "https://login.example.org"},
        {"http.middlewares.guard.basicauth.users": "a:b", "http.middlewares.GUARD.basicauth.groups": "staff"},
    ],
)
def test_a_middleware_with_a_later_restriction_refuses_everybody(guard: dict[str, str]) -> None:
    admin = {"http.routers.admin.rule": "y", "http.routers.admin.middlewares": "guard"}
    found = site(admin | guard)["http"]
    assert found["middlewares"] == {"guard": {"ipallowlist": {"sourcerange": ["255.255.255.255/32"]}}}
    assert found["routers"] == site(admin)["http"]["routers"]
    assert "guard refuses all clients" in without_effect(container(**guard).labels)[0]


def test_names_that_differ_only_in_case_are_one_object() -> None:
    """As for the Docker provider. Otherwise the site would be served without its middleware."""
    site = container(http_routers_shop_middlewares="auth@file", http_routers_Shop_rule="Path(`/`)")
    router = {"rule": "Path(`/`)", "middlewares": ["auth@file"], "service": "web"}
    assert configuration([site])["http"]["routers"] == {"Shop": router}


def test_containers_of_several_hosts_with_one_name_and_other_rules_stay_apart() -> None:
    sites = [container(f"10.32.0.{number}", http_routers_web_rule=str(number)) for number in (1, 2, 3)]
    http = configuration(sites)["http"]
    services = {router["rule"]: http["services"][router["service"]] for router in http["routers"].values()}
    assert services == {
        rule: {"loadbalancer": {"servers": [{"url": f"http://10.32.0.{rule}:80"}]}} for rule in "123"
    }


@pytest.mark.parametrize("address", ["10.32.0.1", "10.32.0.3"])
def test_a_replica_keeps_its_middlewares_beside_one_without_them(address: str) -> None:
    protected = container(address, http_routers_web_rule="a", http_routers_web_middlewares="auth@file")
    replicas, conflicts = [container("10.32.0.2", http_routers_web_rule="a"), protected], set[str]()
    assert configuration(replicas)["http"]["routers"]["web"].get("middlewares") == ["auth@file"]
    configuration(replicas, conflicts=conflicts)
    assert conflicts == {"web"}


def test_the_middlewares_of_all_replicas_apply() -> None:
    lists = {"10.32.0.1": "gzip,headers", "10.32.0.2": "gzip,auth"}
    replicas = [container(address, http_routers_web_middlewares=names) for address, names in lists.items()]
    assert configuration(replicas)["http"]["routers"]["web"]["middlewares"] == ["gzip", "headers", "auth"]


@pytest.mark.parametrize("login_owner", ["web", "sidecar"])
def test_projects_with_the_same_chain_keep_their_own_passwords(login_owner: str) -> None:
    containers = []
    for number, project in enumerate(("blog", "shop")):
        chain = {
            f"traefik.http.routers.{project}.middlewares": "secured",
            "traefik.http.middlewares.secured.chain.middlewares": "auth@docker,secured",
        }
        services = {"web": chain, "sidecar": {}}
        services[login_owner]["traefik.http.middlewares.auth.basicauth.users"] = project
        for service, labels in services.items():
            containers.append(Labelled(f"{service}-{project}", f"10.32.0.{number}", labels, project))
    http = configuration(containers)["http"]
    for project in ("blog", "shop"):
        (secured,) = http["routers"][project]["middlewares"]
        login = http["middlewares"][secured]["chain"]["middlewares"][0].removesuffix("@docker")
        assert http["middlewares"][login] == {"basicauth": {"users": [project]}}
