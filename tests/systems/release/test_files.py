"""The files of a release, as the tools of their users read them."""

import json
import re
import subprocess
import zipfile
from pathlib import Path

import pytest

from lab import Lab, helm
from lab.debian import REPOSITORY
from lab.engines import engines
from lab.namespace import run
from lab.podman import PodmanHost
from systems.release.build import ARCHITECTURES, FOREIGN, KEY, MACHINES, NATIVE, REGISTRY
from tulle import __version__

pytestmark = pytest.mark.timeout(3600)

IMAGE = f"{REGISTRY}/tulle:{__version__}"
MODULES = "usr/lib/tulle/lib/python3/dist-packages"
USE_LIBRARIES = """
import _decimal, ctypes, platform, sqlite3, ssl, zlib
import aiohttp._http_parser, msgspec, nacl.secret
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
ctypes.CDLL("libbpf.so.1")
AESGCM(bytes(32)).encrypt(bytes(12), b"text", None)
print(platform.machine(), *sqlite3.connect(":memory:").execute("SELECT 2 + 3").fetchone())
"""


@pytest.fixture(scope="module")
def image_roots(release: Path, tmp_path_factory: pytest.TempPathFactory) -> dict[str, Path]:
    """The files of the image that skopeo selects for each architecture."""
    roots = {}
    for architecture in ARCHITECTURES:
        blobs, roots[architecture] = tmp_path_factory.mktemp("blobs"), tmp_path_factory.mktemp(architecture)
        archive = f"oci-archive:{release / 'tulle-image.tar'}"
        run(["skopeo", f"--override-arch={architecture}", "copy", archive, f"dir:{blobs}"], timeout=300)
        (layer,) = json.loads((blobs / "manifest.json").read_text())["layers"]
        layer_file = blobs / layer["digest"].removeprefix("sha256:")
        run(["tar", "-xzf", layer_file, "-C", roots[architecture]], timeout=300)
    return roots


def test_all_files_have_signed_checksums(release: Path, tmp_path: Path) -> None:
    listed = {line.split()[1] for line in (release / "SHA256SUMS").read_text().splitlines()}
    assert {name.partition("/")[0] for name in listed} == {
        *(f"tulle-{__version__}-1.{machine}.rpm" for machine in MACHINES.values()),
        *("repodata", "sources"),
        *(f"tulle_{__version__}_{architecture}.deb" for architecture in ARCHITECTURES),
        *("InRelease", "Packages", "Packages.gz", "tulle.asc"),
        *(f"tulle-{__version__}-py3-none-any.whl", "tulle-image.tar", "tulle.cdx.json"),
        *(f"tulle-{__version__}.tgz", "tulle.yaml"),
    }
    files = {str(file.relative_to(release)) for file in release.rglob("*") if file.is_file()}
    assert files == {*listed, "SHA256SUMS", "SHA256SUMS.asc"}
    subprocess.run(["sha256sum", "--check", "--quiet", "SHA256SUMS"], cwd=release, check=True)
    gpg = ["gpg", "--no-autostart", "--homedir", tmp_path]
    run([*gpg, "--import", release / "tulle.asc"])
    run([*gpg, "--verify", release / "SHA256SUMS.asc", release / "SHA256SUMS"])
    assert "PRIVATE" not in (release / "tulle.asc").read_text()


@pytest.mark.parametrize(
    ("settings", "message"),
    [
        ({"KEY": ""}, "make release KEY="),
        ({"KEY": "unknown"}, "no secret key 'unknown'"),
        ({"KEY": KEY, "REGISTRY": "a b"}, "is not a registry"),
    ],
)
def test_bad_settings_are_refused(
    settings: dict[str, str], message: str, keyring: dict[str, str], tmp_path: Path
) -> None:
    command = [REPOSITORY / "scripts/build-release", tmp_path / "dist"]
    done = subprocess.run(command, env=keyring | settings, capture_output=True, text=True, check=False)
    assert done.returncode != 0
    (line,) = done.stderr.splitlines()
    assert message in line
    assert not (tmp_path / "dist").exists()


@pytest.mark.parametrize("architecture", ARCHITECTURES)
def test_all_executables_and_libraries_have_the_architecture(
    architecture: str, image_roots: dict[str, Path]
) -> None:
    files = [
        path for path in image_roots[architecture].rglob("*") if path.is_file() and not path.is_symlink()
    ]
    machines = set()
    for path in files:
        with path.open("rb") as file:
            header = file.read(20)
        if header.startswith(b"\x7fELF") and "dist-packages/tulle/" not in str(path):  # tulle has both
            machines.add(int.from_bytes(header[18:], "little"))
    assert machines == {{"amd64": 62, "arm64": 183}[architecture]}


def test_the_package_of_the_other_architecture_runs_in_emulation(
    release: Path, image_roots: dict[str, Path], tmp_path: Path
) -> None:
    """With the C library of the image, which has the same files as the package."""
    run(["dpkg-deb", "--extract", release / f"tulle_{__version__}_{FOREIGN}.deb", tmp_path], timeout=300)
    installed = [root / "usr/lib/tulle" for root in (tmp_path, image_roots[FOREIGN])]
    run(["diff", "--recursive", "--exclude=package", *installed], timeout=300)
    emulator = [f"qemu-{MACHINES[FOREIGN]}", "-L", image_roots[FOREIGN]]
    python = [*emulator, image_roots[FOREIGN] / "usr/lib/tulle/bin/python3", "-P"]
    assert run([*python, "-c", USE_LIBRARIES], timeout=300).stdout == f"{MACHINES[FOREIGN]} 5\n"
    assert __version__ in run([*python, tmp_path / "usr/bin/tulle", "--version"], timeout=300).stdout


@pytest.mark.parametrize("architecture", ARCHITECTURES)
def test_lintian_reports_no_error(architecture: str, release: Path) -> None:
    package = release / f"tulle_{__version__}_{architecture}.deb"
    run(["lintian", "--allow-root", "--fail-on=error", package], timeout=900)


def test_the_licence_texts_are_shipped(release: Path, image_roots: dict[str, Path]) -> None:
    documents = [file for file in (image_roots[NATIVE] / "usr/share/doc").rglob("*") if file.is_file()]
    text = "".join(file.read_text(errors="replace") for file in documents)
    licences = set(re.findall(r"/usr/share/common-licenses/([\w.-]*\w)", text))
    assert {"GPL-2", "LGPL-2.1", "Apache-2.0"} <= licences
    assert licences <= {file.name for file in (image_roots[NATIVE] / "usr/share/common-licenses").iterdir()}
    in_rpm = run(["rpm", "-qp", "--licensefiles", *release.glob("*.x86_64.rpm")]).stdout.split()
    assert licences <= {Path(path).name for path in in_rpm}


def test_each_bundled_debian_package_has_its_source_or_an_address(release: Path) -> None:
    components = json.loads((release / "tulle.cdx.json").read_text())["components"]
    packages = [component for component in components if component["bom-ref"].startswith("pkg:deb/")]
    sources = {tuple(field["value"] for field in package["properties"]) for package in packages}
    assert {"glibc", "iptables", "elfutils"} <= {name for name, _ in sources}
    checksums = (release / "SHA256SUMS").read_text()
    readme = (release / "sources/README").read_text()
    assert ".dsc, https://" in readme
    for name, version in sources:
        if f"{name} {version}: not included, https://" in readme:  # the mirror lacks it
            continue
        description = (release / "sources" / f"{name}_{version.rpartition(':')[2]}.dsc").read_text()
        files = re.findall(r"^ (\w{64}) \d+ (\S+)$", description, re.MULTILINE)
        assert files
        assert all(f"{digest}  sources/{file}\n" in checksums for digest, file in files)


def test_the_source_is_offered_in_writing(release: Path, image_roots: dict[str, Path]) -> None:
    readme = (release / "sources/README").read_text()
    (offer,) = [paragraph for paragraph in readme.split("\n\n") if "three years" in paragraph]
    assert f"Publisher: {KEY}\n" in readme
    assert offer in (image_roots[NATIVE] / "usr/share/doc/tulle/copyright").read_text()


def test_all_users_can_read_the_files(release: Path, image_roots: dict[str, Path]) -> None:
    """A web server and `man` do not run as root."""
    assert run(["find", release, image_roots[NATIVE] / "usr", "!", "-perm", "-o=r"]).stdout == ""


def test_only_root_can_change_the_files(image_roots: dict[str, Path]) -> None:
    assert run(["find", image_roots[NATIVE] / "usr", "!", "-type", "l", "-perm", "/go=w"]).stdout == ""


def test_docker_loads_the_image(lab: Lab, release: Path) -> None:
    (engine,) = engines(lab, 1)
    with (release / "tulle-image.tar").open("rb") as archive:
        engine.docker("load", stdin=archive, timeout=300)
    # containerd's image store keeps both architectures under one name, and chooses its own.
    is_classic = "containerd.snapshotter" not in engine.docker("info", "--format={{.DriverStatus}}").stdout
    names = {"amd64": "tulle", "arm64": f"tulle:{__version__}-arm64"} if is_classic else {NATIVE: "tulle"}
    for architecture, name in names.items():
        assert (
            engine.docker("image", "inspect", "--format={{.Architecture}}", name).stdout.strip()
            == architecture
        )
    printed = engine.docker("run", "--rm", "--network=none", "--entrypoint=tulle", names[NATIVE], "--version")
    assert __version__ in printed.stdout


def test_podman_loads_its_architecture(lab: Lab, release: Path) -> None:
    host = lab.host(kind=PodmanHost)
    host.podman("load", "-i", release / "tulle-image.tar")
    inspected = host.podman("image", "inspect", "--format={{.Architecture}}", "docker.io/library/tulle")
    assert inspected.stdout == f"{NATIVE}\n"


def test_the_chart_and_the_manifest_use_the_registry(release: Path) -> None:
    chart = release / f"tulle-{__version__}.tgz"
    assert helm.offline("lint", "--strict", chart, "--namespace=kube-system").returncode == 0
    assert f'image: "{IMAGE}"' in helm.offline("template", "tulle", chart, "--namespace=kube-system").stdout
    assert f"image: {IMAGE}" in (release / "tulle.yaml").read_text()


def test_the_wheel_has_the_programs_of_both_architectures(release: Path) -> None:
    with zipfile.ZipFile(release / f"tulle-{__version__}-py3-none-any.whl") as wheel:
        names = set(wheel.namelist())
    assert {f"tulle/host/programs/plugin-{machine}" for machine in MACHINES.values()} <= names


@pytest.mark.parametrize("architecture", ARCHITECTURES)
def test_the_bill_of_materials_lists_what_is_shipped(
    architecture: str, release: Path, image_roots: dict[str, Path]
) -> None:
    bill = json.loads((release / "tulle.cdx.json").read_text())
    components = {component["bom-ref"]: component for component in bill["components"]}
    contents = {entry["ref"]: set(entry["dependsOn"]) for entry in bill["dependencies"]}
    package = contents[f"tulle_{__version__}_{architecture}.deb"]
    image = contents[f"tulle-image.tar#linux/{architecture}"]
    assert package == contents[f"tulle-{__version__}-1.{MACHINES[architecture]}.rpm"] < image
    # What vulnerability scanners need, in the bill and in the image:
    assert components["debian"]["type"] == "operating-system"
    assert 'VERSION_ID="12"' in (image_roots[architecture] / "etc/os-release").read_text()
    database = {file.name for file in (image_roots[architecture] / "var/lib/dpkg/status.d").iterdir()}
    assert database == {components[ref]["name"] for ref in image & contents["debian"]}
    assert {"openssl", "python", "libbpf1"} <= {components[ref]["name"] for ref in package}
    assert {"libc6", "iptables"} <= {components[ref]["name"] for ref in image - package}
    assert all(f"arch={architecture}&" in ref for ref in image if ref.startswith("pkg:deb/"))
    shipped = {path.stem for path in (image_roots[architecture] / MODULES).glob("*.dist-info")}
    wheels = [components[ref] for ref in package if ref.startswith("pkg:pypi/")]
    listed = {f"{wheel['name'].replace('-', '_')}-{wheel['version']}" for wheel in wheels}
    assert shipped == {*listed, f"tulle-{__version__}"}
