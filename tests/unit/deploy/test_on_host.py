"""The shell functions of ``on_host.sh``, with the real rpm."""

import shutil
import subprocess
from pathlib import Path

import pytest

from tulle.deploy.ssh import FUNCTIONS

SPEC = """\
Name: unsigned
Version: 1
Release: 1
Summary: -
License: -
BuildArch: noarch
%description
%files
"""


@pytest.mark.skipif(shutil.which("rpmbuild") is None, reason="needs rpm")
@pytest.mark.parametrize(
    ("version", "dnf_checks", "is_installed"),
    [("6.1.0", "0", True), ("6.1.0", "True", False), ("4.16.1.3", "0", False)],
)
def test_rpm_accepts_the_packages_that_dnf_accepts(
    tmp_path: Path, version: str, dnf_checks: str, is_installed: bool
) -> None:
    """The verification level is the default of rpm 6. With rpm 4 it is a policy, which dnf enforces."""
    (tmp_path / "unsigned.spec").write_text(SPEC)
    (tmp_path / "dnf.conf").write_text(f"[main]\nlocalpkg_gpgcheck={dnf_checks}\n")
    script = f"""
        {FUNCTIONS.replace("/etc/dnf/dnf.conf", "dnf.conf")}
        rpmbuild --quiet -bb --define "_topdir $PWD" --dbpath "$PWD/database" unsigned.spec
        rpm() {{
            [ "$1" != --version ] || {{ echo "RPM version {version}"; return; }}
            command rpm --dbpath "$PWD/database" --test --define '_pkgverify_level all' "$@"
        }}
        rpm_install RPMS/noarch/*.rpm
    """
    done = subprocess.run(["sh", "-ec", script], cwd=tmp_path, capture_output=True, text=True, check=False)
    assert (done.returncode == 0) == is_installed, done.stderr
    assert is_installed or "signature" in done.stderr
