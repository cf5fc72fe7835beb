"""The packages that are made from installed files, as dpkg and rpm read them."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tulle.deploy import deb, package, rpm
from tulle.deploy.ssh import FUNCTIONS
from tulle.errors import UserError

CONTROL = """\
Package: tulle
Version: 1.2~rc1
Architecture: amd64
Maintainer: Nobody <nobody@localhost>
Depends: libc6 (>= 2.34)
Description: test
"""


@pytest.fixture
def installed(tmp_path: Path) -> Path:
    """The files of an installation."""
    root = tmp_path / "root"
    parts = root / "usr/lib/tulle/package"
    parts.mkdir(parents=True)
    (parts / "control").write_text(CONTROL)
    for name in deb.SCRIPTS:
        (parts / name).write_text("#!/bin/sh\n")
        (parts / name).chmod(0o755)
    (root / "usr/lib/tulle" / ("a" * 120)).write_bytes(os.urandom(1001))
    (root / "usr/lib/tulle/link").symlink_to("package/control")
    (root / "usr/share/doc").mkdir(parents=True)
    (parts / "files").touch()
    found = sorted(f"./{path.relative_to(root)}" for path in root.rglob("*"))
    (parts / "files").write_text("\n".join([*found, "./usr/share/doc/left-out-here", ""]))
    return root


@pytest.mark.skipif(shutil.which("dpkg-deb") is None, reason="needs dpkg-deb")
def test_dpkg_reads_the_package(installed: Path, tmp_path: Path) -> None:
    file = tmp_path / "made.deb"
    deb.make(file, installed)
    subprocess.run(["dpkg-deb", "--raw-extract", file, tmp_path / "unpacked"], check=True)
    there = subprocess.run(["diff", "-r", installed, tmp_path / "unpacked"], capture_output=True, text=True)
    assert there.stdout == f"Only in {tmp_path}/unpacked: DEBIAN\n"
    listed = subprocess.run(
        ["dpkg-deb", "--contents", file], capture_output=True, text=True, check=True
    ).stdout
    assert all(line.split()[1] == "root/root" for line in listed.splitlines())


def test_the_package_declares_its_dependencies(installed: Path, tmp_path: Path) -> None:
    file = tmp_path / "made.deb"
    deb.make(file, installed)
    found = package.read(file)
    assert (found.version, found.machine, found.libc) == ("1.2~rc1", "x86_64", "2.34")


def test_another_architecture_gets_its_package_from_the_same_directory(
    installed: Path, tmp_path: Path
) -> None:
    deb.make(tmp_path / "given.deb", installed)
    given = package.read(tmp_path / "given.deb")
    assert given.for_host("aarch64", "deb") == given
    (installed / "usr/lib/tulle/package/control").write_text(CONTROL.replace("amd64", "arm64"))
    deb.make(tmp_path / "tulle_1.2~rc1_arm64.deb", installed)
    assert given.for_host("aarch64", "deb").architecture == "arm64"
    assert given.for_host("x86_64", "deb") == given.for_host("riscv64", "deb") == given


def test_a_missing_file_is_reported(installed: Path, tmp_path: Path) -> None:
    (installed / "usr/lib/tulle/link").unlink()
    with pytest.raises(UserError, match="usr/lib/tulle/link is missing"):
        deb.make(tmp_path / "made.deb", installed)


@pytest.mark.parametrize(
    "content", [b"", b"!<arch>\n", b"!<arch>\n" + b"x" * 70, b"text", rpm.MAGIC, rpm.MAGIC * 99]
)
def test_other_files_are_refused(content: bytes, tmp_path: Path) -> None:
    file = tmp_path / "other.deb"
    file.write_bytes(content)
    with pytest.raises(UserError, match=r"other\.deb is not"):
        package.read(file)


def test_a_missing_package_is_reported(tmp_path: Path) -> None:
    with pytest.raises(UserError, match="no such file"):
        package.read(tmp_path / "missing.deb")


@pytest.mark.parametrize("unpacker", ["tar", sys.executable], ids=["tar", "python"])
def test_a_host_without_dpkg_unpacks_it_with_tar_or_python(
    unpacker: str, installed: Path, tmp_path: Path
) -> None:
    """Twice, as in an upgrade. The directories of the host keep their modes."""
    file, root = tmp_path / "made.deb", tmp_path / "host"
    deb.make(file, installed)
    (root / "usr").mkdir(parents=True, mode=0o750)

    def extract(only: str = "") -> None:
        script = f"{FUNCTIONS}\nunpacker() {{ echo {unpacker}; }}\nfiles {file} | extract {root} {only}"
        subprocess.run(["sh", "-c", script], check=True)

    extract("./usr/lib/tulle/package")
    assert [path.name for path in (root / "usr/lib/tulle").iterdir()] == ["package"]
    extract()
    extract()
    subprocess.run(["diff", "-r", "--no-dereference", installed, root], check=True)
    assert (root / "usr").stat().st_mode & 0o777 == 0o750
    assert os.access(root / "usr/lib/tulle/package/postinst", os.X_OK)


@pytest.fixture
def debian_package(installed: Path, tmp_path: Path) -> package.Package:
    file = tmp_path / "tulle_1.2~rc1_amd64.deb"
    deb.make(file, installed)
    (tmp_path / "converted").mkdir()
    return package.read(file, tmp_path / "converted")


@pytest.mark.skipif(shutil.which("rpm") is None, reason="needs rpm")
def test_rpm_reads_the_converted_package(
    debian_package: package.Package, installed: Path, tmp_path: Path
) -> None:
    file = debian_package.for_host("x86_64", "rpm").file()

    def run_rpm(*arguments: str) -> str:
        return subprocess.check_output(["rpm", f"--dbpath={tmp_path}/database", *arguments, file], text=True)

    assert run_rpm("--checksig").endswith("digests OK\n")
    assert run_rpm("--query", "--package") == f"{file.stem}\n"
    assert all(path.startswith("/usr/lib/tulle") for path in run_rpm("-qpl").split())
    archive = subprocess.check_output(["rpm2archive", "-"], input=file.read_bytes())
    subprocess.run(["tar", "-xz", "-C", tmp_path], input=archive, check=True)
    subprocess.run(
        ["diff", "-r", "--no-dereference", installed / "usr/lib", tmp_path / "usr/lib"], check=True
    )


def test_each_format_finds_the_other_in_its_directory(
    debian_package: package.Package, tmp_path: Path
) -> None:
    alone = package.read(debian_package.for_host("x86_64", "rpm").file())
    assert (alone.version, alone.machine, alone.libc, alone.format) == ("1.2~rc1", "x86_64", "2.34", "rpm")
    assert alone.for_host("x86_64", "deb") == alone
    released = alone.path.rename(tmp_path / alone.path.name)
    assert debian_package.for_host("x86_64", "rpm").path == released
    assert package.read(released).for_host("x86_64", "deb").path == debian_package.path


def test_a_conversion_imports_nothing(debian_package: package.Package, tmp_path: Path) -> None:
    """`host upgrade` converts after it has replaced this host's package, and with it the running Python."""
    program = (
        "import sys, tulle.deploy.upgrading; from pathlib import Path; from tulle.deploy import package;"
        "source = package.read(Path(sys.argv[1])); sys.meta_path.clear();"
        "package.convert(source, Path(sys.argv[2]))"
    )
    subprocess.run([sys.executable, "-c", program, debian_package.path, tmp_path / "made.rpm"], check=True)
    assert package.read(tmp_path / "made.rpm").version == debian_package.version


def test_a_truncated_package_is_not_converted(debian_package: package.Package) -> None:
    os.truncate(debian_package.path, debian_package.path.stat().st_size - 500)
    converted = debian_package.for_host("x86_64", "rpm")
    with pytest.raises(UserError, match=r"amd64\.deb is not a package"):
        converted.file()
    assert not converted.path.exists()
