"""Podman and containerd on hosts of the lab, each with its own containers and networks."""

import functools
import json
import shlex
import shutil
import subprocess
from pathlib import Path
from typing import Any

from lab.engine_image import image_archive
from lab.namespace import NETNS_CONFIGURATION, run
from lab.plugin_host import PluginHost
from lab.wait import wait_until

IMAGE = "busybox:lab"

_NEWEST = (
    "podman netavark conmon catatonit crun aardvark-dns libsubid6 libsqlite3-0 libgpgme45 libseccomp2"
    " libsystemd0 libcap2 libblake3-0 libjson-c5 libglib2.0-0t64 libgcc-s1 libassuan9 libgpg-error0"
    " libpcre2-8-0 libc6"
)
"""The packages, with all libraries that Debian 12 lacks."""

_CONFIGURATION = """
[containers]
default_ulimits = ["nofile=1024:1024", "nproc=1000:1000"]
log_driver = "k8s-file"
[engine]
runtime = "runc"
cgroup_manager = "cgroupfs"
events_logger = "file"
[network]
network_backend = "cni"
"""


class PodmanHost(PluginHost):
    """A host with Debian's Podman, which uses CNI."""

    places: tuple[str, ...] = (
        *PluginHost.places,
        "/etc/containers",
        "/var/lib/containers",
        "/var/lib/cni",
        "/run/containers",
        "/run/libpod",
        "/run/netns",
        "/dev/shm",
    )
    configuration = _CONFIGURATION

    def create(self) -> None:
        super().create()
        own = self.private("/etc/containers")
        own.joinpath("policy.json").write_text('{"default": [{"type": "insecureAcceptAnything"}]}')
        own.joinpath("containers.conf").write_text(self.configuration)
        own.joinpath("storage.conf").write_text(
            '[storage]\ndriver = "vfs"\ngraphroot = "/var/lib/containers/storage"\n'
            'runroot = "/run/containers/storage"\n'
        )
        self.podman("import", image_archive(), IMAGE)
        self.lab.at_end(self._remove_resolv_confs)

    def _remove_resolv_confs(self) -> None:
        """`container attach` writes these to the machine, and only detaching a container removes them."""
        for namespace in self.private("/run/netns").glob("netns-*"):
            shutil.rmtree(NETNS_CONFIGURATION / namespace.name, ignore_errors=True)

    @property
    def uses_cni(self) -> bool:  # type: ignore[override]
        """Whether Podman is told to."""
        return "cni" in self.private("/etc/containers").joinpath("containers.conf").read_text()

    def delete(self) -> None:
        if self.path.exists():
            self.podman("rm", "--all", "--force", "--time", "0", check=False)
        super().delete()

    def environment(self) -> dict[str, str]:
        kept = {name: value for name, value in super().environment().items() if name != "DOCKER_CONFIG"}
        return {**kept, "PODMAN_IGNORE_CGROUPSV1_WARNING": "1"}

    def podman(self, *words: object, check: bool = True) -> subprocess.CompletedProcess[str]:
        """Run a command of Podman."""
        command = ["podman", *map(str, words)]
        return self.run(*command, env=self.environment(), timeout=120, check=check)

    def start_container(self, name: str, *options: object) -> None:
        """``podman run``: a container that sleeps, and may ping."""
        how = ("-d", "--pull=never", "--cap-add", "NET_RAW", "--name", name, *options)
        self.podman("run", *how, IMAGE, "sleep", "100000")

    def in_container(self, name: str, *command: object, check: bool = True) -> str:
        """What a command in a container prints."""
        return self.podman("exec", name, *command, check=check).stdout.strip()

    def inspect(self, name: str) -> Any:
        """What Podman knows of a container."""
        return json.loads(self.podman("inspect", name).stdout)[0]


class NewPodmanHost(PodmanHost):
    """A host with the Podman of Debian's newest release, which uses netavark."""

    places = (*PodmanHost.places, "/usr/local/libexec")

    def create(self) -> None:
        helpers = f'helper_binaries_dir = ["/usr/lib/podman", "{unpacked()}/usr/bin"]\n'
        self.configuration = _CONFIGURATION.partition("[network]")[0] + helpers
        super().create()

    def mounts(self) -> dict[str, Path]:
        places = ("/usr/lib/podman", "/usr/bin/podman", "/usr/bin/conmon")
        return {place: unpacked() / place[1:] for place in places}

    def compose(self, project: Path, *words: str) -> None:
        """Run ``podman-compose`` in the directory of a project."""
        program = unpacked("podman-compose python3-dotenv python3-yaml") / "bin/podman-compose"
        modules = program.parents[1] / "usr/lib/python3/dist-packages"
        command = 'cd "$0" && exec "$@"'  # entering the host changes the directory
        environment = {**self.environment(), "PYTHONPATH": str(modules)}
        self.run("sh", "-c", command, project, "python3", program, *words, env=environment, timeout=120)

    def quadlet(self, name: str, unit: str) -> list[str]:
        """The command with which systemd starts a container, made of its unit by Podman's generator."""
        units = self.private("/etc/containers") / "systemd"
        units.mkdir(exist_ok=True)
        units.joinpath(f"{name}.container").write_text(unit)
        made = self.run(unpacked() / "usr/libexec/podman/quadlet", "-dryrun").stdout
        (line,) = (line for line in made.splitlines() if line.startswith("ExecStart="))
        return shlex.split(line.removeprefix("ExecStart=").replace("%N", name))


class ContainerdHost(PluginHost):
    """A host with a containerd of its own."""

    places = (*PluginHost.places, "/run/containerd", "/var/lib/containerd", "/var/lib/cni")

    def start_containerd(self) -> None:
        """Start it, with the image unpacked in ``image``, and return when it answers."""
        self.image.mkdir()
        self.run("tar", "--extract", "--file", image_archive(), "--directory", self.image)
        self.start("containerd", env=self.environment())
        wait_until(lambda: self.ctr("version", check=False).returncode == 0, what="containerd answers")

    @property
    def image(self) -> Path:
        """The root file system for containers."""
        return self.directory / "image"

    def ctr(self, *words: str | Path, check: bool = True) -> subprocess.CompletedProcess[str]:
        """Run a command of containerd's client."""
        return self.run("ctr", *words, env=self.environment(), check=check)


class CniHost(PodmanHost, ContainerdHost):
    """A host whose containers use CNI: those of Debian's Podman, and those of containerd."""

    places = tuple(dict.fromkeys((*PodmanHost.places, *ContainerdHost.places)))


@functools.cache
def unpacked(packages: str = _NEWEST) -> Path:
    """The directory of packages of Debian's newest release, unpacked once."""
    script = Path(__file__).parents[1] / "scripts" / "unpack-debian"
    first, *others = packages.split()
    done = run([script, "sid", first, first, *others], timeout=600)
    return Path(done.stdout.strip()).parent


@functools.cache
def missing() -> str:
    """Why there can be no Podman on this machine, or an empty string."""
    return "" if shutil.which("podman") and Path("/usr/lib/cni").is_dir() else "needs podman"
