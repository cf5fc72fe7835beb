import pytest
from hypothesis import given
from hypothesis import strategies as st

from tulle.errors import UserError
from tulle.resources.traefik import Labelled
from tulle.resources.traefik_constraints import check, constraints_of, selects

pytestmark = pytest.mark.gate

SITE = Labelled(
    "site", "10.0.0.2", {"traefik.zone": "public"}, other_labels={"stage": "test-1", "q": 'a"b&&'}
)


@pytest.mark.parametrize(
    ("expression", "is_selected"),
    [
        ("Label(`traefik.zone`,`public`)", True),
        ('Label("traefik.zone", "internal")', False),
        ("Label(`absent`, ``)", True),
        ('Label(`q`, `a"b&&`) && Label("q", "a\\"b&&")', True),
        ("!LabelRegex(`stage`, `^test-\\d`)", False),
        ("Label(`stage`, `test-1`) || Label(`a`, `b`) && Label(`c`, `d`)", True),
        ("(Label(`stage`, `test-1`) || Label(`a`, `b`))\n&& Label(`c`, `d`)", False),
        ("!Label(`a`, `b`) && !Label(`stage`, `test-1`)", False),
    ],
)
def test_expressions_select_as_in_traefik(expression: str, is_selected: bool) -> None:
    check(expression)
    assert selects([expression], SITE) == is_selected


@pytest.mark.parametrize(
    "expression",
    [
        "tag==public",
        "!Label(`a`)",
        "!Tag(`a`, `b`)",
        "!LabelRegex(`a`, `(`)",
        "!LabelRegex(`a`, `[[:alpha:]]`)",
        "`a`",
        "(" * 999,
    ],
    ids=lambda text: text[:30],
)
def test_an_invalid_expression_selects_nothing(expression: str) -> None:
    with pytest.raises(UserError):
        check(expression)
    assert not selects([expression], SITE)


@given(
    st.lists(st.sampled_from(["Label", "LabelRegex", "(", ")", "`a`", '"\\x"', ",", "!", "&&", "||", "`"]))
)
def test_no_expression_raises(tokens: list[str]) -> None:
    assert selects(["".join(tokens)], SITE) in (True, False)


def test_unknown_labels_are_not_taken_for_missing() -> None:
    old = Labelled("site", "10.0.0.2", {"traefik.zone": "public"})
    assert selects(["Label(`traefik.zone`, `public`) && !Label(`traefik.a`, `b`)"], old)
    assert not selects(["!Label(`zone`, `internal`)"], old)


def test_the_label_takes_precedence_over_the_docker_providers_settings() -> None:
    flags, variables = (
        ["traefik", "--providers.Docker.constraints", "A"],
        ["TRAEFIK_PROVIDERS_SWARM_CONSTRAINTS=B"],
    )
    assert constraints_of({}, flags, variables) == ("A", "B")
    assert constraints_of({}, ["--providers.docker.constraints=a=b"], ["PATH=/"]) == ("a=b",)
    assert constraints_of({"tulle.constraint": "C"}, flags, variables) == ("C",)
    assert constraints_of({"tulle.constraints": ""}, flags, variables) == ()
