"""A host on which the package cannot work is refused with one line, before anything is copied."""

from dataclasses import replace

import pytest

from deploy.surveys import GOOD, PACKAGE
from tulle.deploy.survey import Survey, check, version_numbers
from tulle.errors import UserError


def test_a_good_host_is_accepted() -> None:
    check(GOOD, PACKAGE)
    check(replace(GOOD, program="/usr/bin/tulle"), PACKAGE)


@pytest.mark.parametrize(
    ("seen", "reason"),
    [
        (replace(GOOD, machine="aarch64"), "another CPU architecture"),
        (replace(GOOD, libc=""), "no GNU C library"),
        (replace(GOOD, libc="2.9"), "2.9 is too old"),
        (replace(GOOD, can_unpack=False), "install tar"),
        (replace(GOOD, has_systemd=False), "systemd"),
        (replace(GOOD, has_weave_net=True), "Weave Net uses it"),
        (replace(GOOD, program="/usr/local/bin/tulle"), "another installation, /usr/local/bin/tulle"),
    ],
)
def test_a_refusal_gives_the_reason(seen: Survey, reason: str) -> None:
    with pytest.raises(UserError, match=reason):
        check(seen, PACKAGE)


def test_versions_are_compared_by_their_numbers() -> None:
    assert version_numbers("0.10.0") > version_numbers("0.9.3")
    assert version_numbers("2.34") > version_numbers("2.9")


def test_another_architecture_is_told_which_package_it_needs() -> None:
    arm = replace(GOOD, machine="aarch64")
    with pytest.raises(UserError, match=f"it needs tulle_{PACKAGE.version}_arm64.deb"):
        check(arm, PACKAGE)
    check(replace(arm, version=PACKAGE.version), PACKAGE)  # nothing has to be installed


def test_only_a_host_with_rpm_takes_an_rpm() -> None:
    rpm = replace(PACKAGE, format="rpm")
    check(replace(GOOD, format="rpm", can_unpack=False), rpm)
    with pytest.raises(UserError, match=r"cannot install a \.rpm file: it needs tulle_0\.5_amd64\.deb"):
        check(GOOD, rpm)
    with pytest.raises(UserError, match=r"it needs tulle-0\.5-1\.aarch64\.rpm"):
        check(replace(GOOD, format="rpm", machine="aarch64"), rpm)
