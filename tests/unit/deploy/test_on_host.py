"""The shell functions of ``on_host.sh``, with the real rpm."""

import fcntl
import os
import shutil
import subprocess
from concurrent.futures import ThreadPoolExecutor, wait
from pathlib import Path

import pytest

from tulle.deploy.ssh import FUNCTIONS, Failed, Shell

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


@pytest.mark.skipif(shutil.which("rpmbuild") is None, reason="needs rpm")
@pytest.mark.slow
def test_rpm_is_retried_only_while_it_is_locked(tmp_path: Path) -> None:
    """rpm has no exit code for a busy lock, so this checks the wording of its error."""
    (tmp_path / "unsigned.spec").write_text(SPEC)
    host = f"""
        cd {tmp_path}
        rpm() {{ command rpm --dbpath "$PWD/database" --define "_rpmlock_path $PWD/lock" "$@"; }}
        sleep() {{ echo waited; rm -f lock; }}
    """
    Shell().run(f'{host} rpmbuild --quiet -bb --define "_topdir $PWD" --dbpath "$PWD/database" unsigned.spec')
    with (tmp_path / "lock").open("w") as lock:
        fcntl.lockf(lock, fcntl.LOCK_EX)
        assert Shell().run(f"{host} rpm_install RPMS/noarch/*.rpm").split() == ["waited"]
    assert Shell().run(f"{host} rpm_install missing.rpm || echo failed").split() == ["failed"]


def test_a_kept_package_is_replaced_only_by_a_complete_one(tmp_path: Path) -> None:
    (tmp_path / "files").touch()
    (tmp_path / "control").write_text("Architecture: amd64\n")
    kept = tmp_path / "kept"
    kept.mkdir()
    (kept / "tulle_1_amd64.deb").touch()
    host = f"""
        metadata={tmp_path}
        installed_version() {{ echo 2; }}
        is_rpm_installed() {{ false; }}
        works() {{ touch "$4"; }}
        full() {{ touch "$4"; echo 'OSError: [Errno 28] No space left on device' >&2; false; }}
    """
    with pytest.raises(Failed, match=r"nothing was installed.*: the disk is full; free some space"):
        Shell().run(f"{host} python=full; keep_package {kept}")
    assert list(kept.iterdir()) == [kept / "tulle_1_amd64.deb"]
    file = Shell().run(f"{host} python=works; keep_package {kept}").strip()
    assert list(kept.iterdir()) == [Path(file)] == [kept / "tulle_2_amd64.deb"]
    rollback = kept / "tulle-1-1.x86_64.rpm"
    rollback.touch()
    Shell().run(f"{host} python=works; keep_package {kept} {rollback.name}")
    assert rollback.exists(), "a rollback sends this file to the next hosts"


needs_dpkg = pytest.mark.skipif(
    shutil.which("dpkg") is None or os.geteuid() != 0, reason="needs dpkg and root"
)


def dpkg_host(tmp_path: Path, postinst: str = "") -> str:
    """The start of a script for the real dpkg, with a database of its own and the package new.deb."""
    (tmp_path / "files/DEBIAN").mkdir(parents=True)
    (tmp_path / "files/DEBIAN/postinst").write_text(f"#!/bin/sh\n{postinst}\n")
    (tmp_path / "files/DEBIAN/postinst").chmod(0o755)
    (tmp_path / "files/DEBIAN/control").write_text(
        "Package: tulle\nVersion: 1\nArchitecture: all\nMaintainer: -\nDescription: -\n"
    )
    host = f"cd {tmp_path}; export DPKG_ADMINDIR=$PWD; has_dpkg() {{ true; }};"
    Shell().run(
        f"{host} mkdir info updates; touch status; chmod -R g-s,go=rx files; dpkg-deb -b files new.deb"
    )
    return host


@needs_dpkg
def test_the_notes_of_the_package_are_printed(tmp_path: Path) -> None:
    host = dpkg_host(tmp_path, "echo 'tulle: policy-rc.d forbids a restart' >&2")
    assert Shell().run(f"{host} install_package new.deb") == "policy-rc.d forbids a restart\n"


@needs_dpkg
def test_a_killed_dpkg_is_reported_and_its_files_do_not_replace_the_kept_package(tmp_path: Path) -> None:
    host = dpkg_host(tmp_path, "[ -e $DPKG_ADMINDIR/survive ] || kill -KILL $PPID")
    with pytest.raises(Failed, match="dpkg was killed; repeat this command"):
        Shell().run(f"{host} install_package new.deb")
    assert Shell().run(f"{host} metadata=$PWD; python=false; keep_package kept") == ""
    assert Shell().run(f"{host} touch survive; install_package new.deb; installed_version") == "1"


@needs_dpkg
@pytest.mark.slow
def test_dpkg_waits_for_its_lock(tmp_path: Path) -> None:
    host = dpkg_host(tmp_path)
    for command, version in ("install_package new.deb", "1"), ("remove_program", ""):
        with ThreadPoolExecutor() as pool, (tmp_path / "lock-frontend").open("w") as lock:
            fcntl.lockf(lock, fcntl.LOCK_EX)
            waiting = pool.submit(Shell().run, f"{host} {command}; installed_version")
            assert not wait([waiting], timeout=1).done
            with pytest.raises(Failed, match="apt or dpkg is still running"):
                Shell().run(f"{host} with_dpkg_lock 1 true")
        assert waiting.result() == version
    with pytest.raises(Failed, match=r"missing\.deb"):
        Shell().run(f"{host} install_package missing.deb")


def test_the_executable_is_recognized_where_sbin_is_a_link_to_bin(tmp_path: Path) -> None:
    """As on Fedora 42 and Arch Linux."""
    (tmp_path / "bin").mkdir()
    (tmp_path / "sbin").symlink_to("bin")
    (tmp_path / "bin/tulle").touch(0o755)
    survey = Shell().run(f"PATH={tmp_path}/sbin:$PATH; packaged={tmp_path}/bin/tulle; survey")
    assert f"program {tmp_path}/bin/tulle" in survey.splitlines()
