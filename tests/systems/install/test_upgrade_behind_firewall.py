"""Version 0.11 accepts other hosts before `ufw deny from any`. Its `host upgrade` must not cut them off."""

import re
import shutil
from pathlib import Path

import pytest

from lab import Lab, Mode, firewalls
from lab.debian import Debian
from lab.namespace import run
from lab.released import released_source
from lab.wait import wait_until
from systems.install.rpm_host import rpm_version, switch_to_rpm
from tulle.deploy.package import convert, read

RELEASE_0_11 = "b55cc523"


def with_source(package: Path, source: Path, version: str, directory: Path) -> Path:
    """A copy of a package with other Python modules of tulle."""
    files, result = directory / version, directory / f"tulle_{version}.deb"
    run(["dpkg-deb", "--raw-extract", package, files])
    modules = files / "usr/lib/tulle/lib/python3/dist-packages/tulle"
    shutil.rmtree(modules)
    shutil.copytree(source / "tulle", modules, ignore=shutil.ignore_patterns("__pycache__"))
    shutil.copytree(source / "tulle/systemd", files / "usr/lib/systemd/system", dirs_exist_ok=True)
    for control in (files / "DEBIAN/control", files / "usr/lib/tulle/package/control"):
        control.write_text(re.sub("(?m)^Version: .*", f"Version: {version}", control.read_text()))
    listing = run(["env", "-C", files, "find", "./usr"]).stdout
    (files / "usr/lib/tulle/package/files").write_text(listing)
    run(["dpkg-deb", "--root-owner-group", "-Zgzip", "-z1", "--build", files, result], timeout=300)
    return result


def as_rpm(package: Path, directory: Path) -> Path:
    source = read(package)
    target = directory / source.name_for(source.machine, "rpm")
    convert(source, target, compression=1)
    return target


@pytest.mark.timeout(900)
@pytest.mark.mode(Mode.BARE)
@pytest.mark.parametrize("manager", ["dpkg", "rpm"])
def test_the_package_checks_first(
    lab: Lab, debian_packages: tuple[Path, Path], tmp_path: Path, manager: str
) -> None:
    new = debian_packages[0]
    old = with_source(new, released_source(RELEASE_0_11), "0.11.0", tmp_path)
    machine, peer = Debian(lab, "bookworm", packages=["rpm"] if manager == "rpm" else []), lab.host()
    if manager == "rpm":
        switch_to_rpm(machine)
        old, new = as_rpm(old, tmp_path), as_rpm(new, tmp_path)
    firewalls.start_ufw(machine.host, firewalls.unpack())
    firewalls.ufw(machine.host, "allow", "from", "192.0.2.22")
    firewalls.ufw(machine.host, "deny", "from", "any")
    machine.sh(f"{manager} --install {machine.put(old)}; tulle enable {peer.address}")
    peer.launch(machine.address)
    wait_until(lambda: "established" in machine.sh("tulle status connections").stdout, 60)
    process, upgrade = (
        "systemctl show --property=MainPID tulle",
        f"tulle host upgrade {machine.put(new)}",
    )
    before = machine.sh(process).stdout

    refused = machine.sh(upgrade, check=False)
    assert refused.returncode
    assert re.search(f"ufw-user-input.*{peer.address}", refused.stderr), refused.stderr
    assert machine.sh(process).stdout == before
    if manager == "rpm":
        assert rpm_version(machine) == "0.11.0", "a reboot must start 0.11"
    else:
        state = machine.sh("dpkg-query --show --showformat='${Status} ${Version}' tulle").stdout
        assert state == "install ok installed 0.11.0", "apt must still work, and a reboot must start 0.11"

    firewalls.ufw(machine.host, "insert", "1", "allow", "from", str(peer.address))
    machine.sh(upgrade)
    assert machine.sh(process).stdout != before
    machine.sh("ls /var/lib/tulle/tulle?0.11.0*")
