"""Each `make` command of the README works as the first command in a clean clone on a bare system."""

import re
from pathlib import Path

import pytest

from systems.fresh.bare import NEWEST_PYTHON, SYSTEMS, BareSystem
from systems.fresh.checkout import clone, code_blocks, unpack_archive
from tulle import __version__

pytestmark = pytest.mark.timeout(3000)

README_COMMANDS = {
    line.split()[1]: line for line in "".join(code_blocks("sh")).splitlines() if line.startswith("make ")
}
NIGHTLY = {"test"}


def assert_no_warning(printed: str) -> None:
    assert not re.findall(r"(?im)^(?:[wne]|.*\b(?:warning|error|notice)):.*", printed)


def test_the_readme_has_these_commands() -> None:
    assert README_COMMANDS.keys() >= {"demo", "install", "test"}


@pytest.mark.parametrize("system", SYSTEMS)
@pytest.mark.parametrize(
    "target",
    [pytest.param(name, marks=() if name in NIGHTLY else pytest.mark.gate) for name in README_COMMANDS],
)
def test_readme_command(root: Path, system: str, target: str) -> None:
    bare = BareSystem(root, system)
    clone(root / "root/tulle")
    printed = bare.sh(f"cd ~/tulle; {README_COMMANDS[target]}")
    assert (f"with Python {NEWEST_PYTHON}" in printed) == ("python" in system)
    if target == "demo":
        assert re.search(r"All \d+ checks succeeded. Removing the hosts", printed)
    if target == "install":
        assert_no_warning(printed)
        assert "tulle init" in printed
        assert __version__ in bare.sh("rm -r ~/tulle; tulle --version")


@pytest.mark.parametrize(
    ("system", "target"),
    [
        *((system, "demo-docker") for system in SYSTEMS),
        (SYSTEMS[0], "demo-engines"),
        (SYSTEMS[1], "demo-kubernetes"),
    ],
)
def test_other_demo(root: Path, system: str, target: str) -> None:
    bare = BareSystem(root, system)
    clone(root / "root/tulle")
    assert re.search(r"All \d+ checks succeeded", bare.sh(f"make -C ~/tulle {target}"))


def test_unit_tests_pass_in_a_source_archive_without_systemd(root: Path) -> None:
    bare = BareSystem(root, SYSTEMS[0])
    unpack_archive(root / "root/tulle")
    bare.sh("make -C ~/tulle unit; test ! -e /usr/bin/systemctl")


def test_a_user_installs_an_archive_with_sudo_and_again_after_a_change(root: Path) -> None:
    bare = BareSystem(root, SYSTEMS[0], "sudo")
    bare.sh("useradd --create-home user; chmod 700 ~user")
    bare.sh("echo 'user ALL=(ALL) NOPASSWD: ALL' >/etc/sudoers.d/user")
    source = unpack_archive(root / "home/user/tulle main")
    (source / "build").mkdir()
    for other in ("0.1.0_amd64", "99.0_amd64", "0.1.0_arm64", "99.0_arm64"):
        (source / f"build/tulle_{other}.deb").touch()
    bare.sh("chown -R user: ~user")

    def as_user(script: str, status: int = 0) -> str:
        return bare.sh(f"runuser -u user -- sh -ec 'umask 077; cd ~/tulle\\ main; {script}'", status)

    assert "sudo make install" in as_user("make install", status=2)
    assert_no_warning(as_user("sudo make install"))
    assert __version__ in as_user("tulle --version")
    assert bare.sh("find ~user ! -user user") == ""

    as_user("echo changed >>docs/index.md; sudo make install")
    assert bare.sh("tail -n 1 /usr/share/doc/tulle/docs/index.md") == "changed\n"
    assert "build/tulle_" in as_user("make deb")


@pytest.mark.parametrize("source", ["./tulle-*.whl", "git+file:///root/tulle"], ids=["wheel", "git"])
def test_pip_installs_tulle_on_the_newest_python(root: Path, source: str) -> None:
    """With the newest libraries of the index, not the locked ones."""
    bare = BareSystem(root, SYSTEMS[1], "ca-certificates", "git", "libbpf1")
    clone(root / "root/tulle")
    page = (root / "root/tulle/docs/install.md").read_text()
    (command,) = re.findall(r"^python3 -m venv .* install \./tulle-\*\.whl .*", page, re.MULTILINE)
    if source.endswith(".whl"):
        bare.sh("make -C ~/tulle wheel; mv ~/tulle/build/*.whl ~; rm -r ~/tulle")
    bare.sh(f"cd; {command.replace('./tulle-*.whl', source)}")
    own_network = "unshare --net sh -ec 'tulle init; tulle status; tulle daemon stop'"
    assert f"Version: {__version__}" in bare.sh(own_network)


def test_programs_are_unpacked_beside_a_security_update(root: Path) -> None:
    """apt prefers the installed version of a package, which the suite's main archive does not have."""
    bare = BareSystem(root, SYSTEMS[0], "hello")
    clone(root / "root/tulle")
    bare.sh("sed -i '/^Package: hello$/,/^$/s/^Version: .*/&+deb12u9/' /var/lib/dpkg/status")
    assert "Hello, world!" in bare.sh("$(~/tulle/scripts/unpack-debian bookworm hello hello)/hello")
