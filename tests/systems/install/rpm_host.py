"""Debian machines on which the real rpm and dnf take the place of dpkg and apt."""

import tempfile
from functools import cache
from pathlib import Path

from lab.debian import Debian
from lab.namespace import run

BASE_SYSTEM = """\
Name: glibc
Version: 2.34
Release: 1
Summary: Registers the machine's own files in the RPM database
License: none
BuildArch: noarch
Provides: libc.so.6(GLIBC_2.34)(64bit) libgcc_s.so.1()(64bit) /bin/sh coreutils findutils grep sed
Provides: system-release(releasever) = 9
%description
%install
mkdir -p %{buildroot}/usr/bin %{buildroot}/usr/lib
%files
%attr(555, root, root) %dir /usr/bin
%attr(555, root, root) %dir /usr/lib
"""
"""The directories have the modes of RHEL."""
SWITCH_TO_RPM = """
mkdir -p /opt/hidden /etc/rpm /etc/dnf /etc/yum.repos.d
mv /usr/bin/dpkg* /usr/bin/apt* /opt/hidden
echo '%_dbpath /var/lib/rpm' >/etc/rpm/macros
echo assumeyes=1 >>/etc/dnf/dnf.conf
"""


@cache
def switch_script() -> str:
    """The shell script that converts a machine with the package rpm or dnf."""
    with tempfile.TemporaryDirectory() as directory:
        spec = Path(directory, "glibc.spec")
        spec.write_text(BASE_SYSTEM)
        run(["rpmbuild", "-bb", f"--define=_topdir {directory}", f"--dbpath={directory}/database", spec])
        encoded = run(["base64", "--wrap=0", *Path(directory).glob("RPMS/*/*.rpm")]).stdout
    return f"{SWITCH_TO_RPM}echo {encoded} | base64 -d >/run/glibc.rpm\nrpm --install /run/glibc.rpm\n"


def switch_to_rpm(machine: Debian) -> Debian:
    machine.sh(switch_script())
    return machine


def rpm_version(machine: Debian) -> str:
    """The installed version, after a check that all files are those of the RPM."""
    return machine.sh("rpm --verify tulle; rpm --query --queryformat '%{VERSION}' tulle").stdout
