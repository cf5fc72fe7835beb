"""What plain ``status`` says about allow rules."""

from unittest.mock import Mock

import pytest

from tulle.core.containers.inventory import ContainerInfo, Runtime
from tulle.features.policy.status import PolicyStatus
from tulle.resources.labels import Labels
from tulle.resources.policy import ALLOW_ALL, LABEL, NoPolicy, Rules


@pytest.mark.parametrize(("rules", "expected"), [(ALLOW_ALL, [f"the label {LABEL} of db"]), ((), [])])
def test_a_label_that_the_image_has_too_is_reported_if_the_container_is_open(
    rules: Rules | NoPolicy, expected: list[str]
) -> None:
    """As after ``docker commit``."""
    labels = Labels.of({LABEL: "web"}, [(LABEL, "web")])
    container = ContainerInfo(id="1", runtime=Runtime.DOCKER, name="db", labels=labels)
    core = Mock(inventory=Mock(active=lambda: [container], endpoints_of=lambda _: [Mock()]), pre_upgrade=())
    status = PolicyStatus(
        core, Mock(problems={}, ruled=list, rules_at=lambda _: rules, held=lambda _: []), Mock()
    )
    assert [item.subject for item in status.unapplied({})] == expected
