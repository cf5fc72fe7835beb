"""The Python package on fresh systems: by pipx, uv and pip, from a file and from a git repository.

The machines have no internet: pip and uv take what they need from a directory.
"""

from pathlib import Path

import pytest

from lab import Lab
from lab.debian import Debian
from systems.install.two_hosts import Pings, connect_containers, documented
from systems.install.wheels import dependencies, install_python, make_version
from testlib.health import assert_healthy
from tulle import __version__

PACKAGES = ("libbpf1", "git")
OFFLINE = """
mkdir -p /etc/uv
printf '[global]\\nno-index = true\\nfind-links = /mnt/packages\\n' >/etc/pip.conf
printf 'no-index = true\\nfind-links = ["/mnt/packages"]\\n' >/etc/uv/uv.toml
python3 -m venv /opt/installers
/opt/installers/bin/pip install pipx uv
ln -s /opt/installers/bin/pipx /opt/installers/bin/uv /usr/local/bin/
"""
INSTALL, COLLECT, WITHOUT_INTERNET = documented("Python package")
(UNINSTALL,) = documented("Uninstall")
PIPX, UV, PIP = INSTALL.splitlines()
REMOVE = dict(zip((PIPX, UV, PIP), UNINSTALL.splitlines(), strict=True))
FROM_FOLDER = f"{COLLECT}\nexport PIP_CONFIG_FILE=/dev/null\n{WITHOUT_INTERNET}"


@pytest.fixture(scope="module")
def versions(tmp_path_factory: pytest.TempPathFactory) -> list[Path]:
    """Directories with a wheel and a git repository each: of this version, and of a later one."""
    return [make_version(tmp_path_factory.mktemp("version"), more) for more in ("", ".post1")]


@pytest.mark.timeout(1800)
@pytest.mark.parametrize(
    ("suite", "ways"),
    [
        ("bookworm", ((PIPX, PIPX, "wheel"), (UV, UV, "wheel"))),
        ("trixie", ((PIP, FROM_FOLDER, "wheel"), (PIPX, PIPX, "git"))),
    ],
    ids=["bookworm", "trixie"],
)
def test_from_the_package_to_a_ping_by_name(
    suite: str,
    ways: tuple[tuple[str, str, str], ...],
    versions: list[Path],
    debian_packages: tuple[Path, Path],
    tmp_path: Path,
) -> None:
    """``ways``: for each machine how it is installed, how it is upgraded, and from what."""
    packages = dependencies(tmp_path, "pipx", "uv")
    with Lab() as lab:
        machines = one, two = [Debian(lab, suite, packages=PACKAGES) for _ in ways]
        for machine in machines:
            install_python(machine)
            machine.put(packages)
            machine.sh(OFFLINE)

        def install(number: int) -> None:
            version = versions[number]
            for machine, way in zip(machines, ways, strict=True):
                command, source = way[number], way[-1]
                wheel = machine.put(next(version.glob("*.whl")))
                if source == "git":
                    machine.sh("rm -rf /mnt/tulle")
                    wheel = f"git+file://localhost{machine.put(version / 'tulle')}"
                if number:
                    command = command.replace("pipx install", "pipx install --force")
                machine.sh(command.replace("./tulle-*.whl", wheel))

        install(0)
        one.sh("tulle init --unauthenticated")
        two.sh(f"tulle join --unauthenticated {one.address}")
        connect_containers(one, two)

        pings = Pings(two, tmp_path / "upgrade")
        install(1)
        for machine in machines:
            machine.sh("tulle up")
            assert f"Version: {__version__}.post1\n" in machine.sh("tulle status").stdout
        assert pings.lost() == 0

        pings = Pings(two, tmp_path / "both")
        said = two.sh(f"apt-get install -y {two.put(debian_packages[0])}").stdout
        assert "/usr/local/bin/tulle down && /usr/bin/tulle up" in said
        refused = two.sh("/usr/bin/tulle up", check=False)
        assert "run `/usr/local/bin/tulle down` first" in refused.stderr
        two.sh("apt-get purge -y tulle; systemctl restart tulle; tulle status")
        assert one.address in two.sh("cat /etc/default/tulle").stdout
        assert pings.lost() == 0
        assert_healthy(one, two)

        pings = Pings(two, tmp_path / "removal")
        assert "1 containers stay connected" in one.sh("tulle down").stdout
        assert pings.lost() == 0
        two.sh("tulle down")
        for machine, way in zip(machines, ways, strict=True):
            machine.sh(REMOVE[way[0]])
            assert not machine.sh("find /etc/systemd /opt /usr/local -name 'tulle*'").stdout
