import json
from pathlib import Path
from typing import Any

import msgspec
import pytest

from testlib.problem_codes import provoked_alone
from tulle.features.kubernetes import bandwidth, cni_files
from tulle.host.fast_path import tcx
from tulle.host.programs import compiled
from tulle.problems import Code
from tulle.resources.kubernetes import Pod
from tulle.runtimes.cni.files import conflist

OURS = json.loads(conflist("tulle", "", True, True))
FLANNEL = {"name": "cbr0", "plugins": [{"type": "flannel"}]}
MULTUS = {"name": "multus-cni-network", "type": "multus-shim"}


@pytest.fixture(autouse=True)
def node(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    for name in ("_IN_IMAGE", "_PLUGINS", "NETWORKS", "_HOST"):
        (tmp_path / name).mkdir()
        monkeypatch.setattr(cni_files, name, tmp_path / name)
    (tmp_path / "_IN_IMAGE/portmap").write_text("portmap")
    (tmp_path / "_HOST/etc/containerd").mkdir(parents=True)
    (tmp_path / "_HOST/usr/lib").mkdir(parents=True)
    write(tmp_path, "99-tulle.conflist", OURS)
    return tmp_path


def write(node: Path, file: str, network: Any) -> None:
    (node / "NETWORKS" / file).write_text(json.dumps(network))


def pod(annotation: str = "other", **spec: Any) -> Pod:
    metadata = {"namespace": "default", "name": "web", "annotations": {annotation: "1M"}}
    return msgspec.convert({"metadata": metadata, "spec": spec, "status": {"phase": "Pending"}}, Pod)


@pytest.mark.parametrize(
    ("first", "is_reported"),
    [
        (FLANNEL, True),
        ("damaged", True),
        (OURS | {"plugins": [*OURS["plugins"], {"type": "istio-cni"}]}, False),
        (MULTUS | {"delegates": [OURS]}, False),
        (MULTUS | {"delegates": [FLANNEL]}, True),
        (MULTUS | {"clusterNetwork": "/host/etc/cni/net.d/99-tulle.conflist"}, False),
        (MULTUS | {"clusterNetwork": "an-object-of-the-api-server"}, False),
    ],
)
def test_a_cni_network_that_precedes_tulle(node: Path, first: Any, is_reported: bool) -> None:
    write(node, "00-first.conf", first)
    assert ["00-first.conf comes first" in str(problem) for problem in cni_files.problems()] == [
        True
    ] * is_reported


def test_a_network_behind_one_that_calls_tulle_is_unused(node: Path) -> None:
    write(node, "00-multus.conf", MULTUS | {"clusterNetwork": "tulle"})
    write(node, "10-flannel.conflist", FLANNEL)
    assert cni_files.problems() == []
    write(node, "00-multus.conf", MULTUS | {"clusterNetwork": "cbr0"})
    assert len(cni_files.problems()) == 2


@pytest.mark.parametrize(
    ("configuration", "is_debian"),
    [
        ('[plugins."io.containerd.grpc.v1.cri".cni]\nbin_dir = "/usr/lib/cni"', True),
        ('[plugins."io.containerd.cri.v1.runtime".cni]\nbin_dir = ""\nbin_dirs = ["/usr/lib/cni/"]', True),
        ('[plugins."io.containerd.grpc.v1.cri".cni]\nbin_dir = "/opt/cni/bin"', False),
        ('disabled_plugins = ["cri"]', False),
        ("plugins = 3", False),
        ("[", False),
    ],
)
def test_plugins_go_where_containerd_looks(node: Path, configuration: str, is_debian: bool) -> None:
    (node / "_HOST/etc/containerd/config.toml").write_text(configuration)
    cni_files.prepare()
    installed = {path.name: path.read_bytes() for path in node.glob("_HOST/usr/lib/cni/*")}
    assert installed == ({"tulle": compiled("plugin"), "portmap": b"portmap"} if is_debian else {})
    assert (node / "_PLUGINS/portmap").exists()


def test_files_that_cannot_be_written_are_reported_until_they_are_installed(node: Path) -> None:
    (node / "_HOST/etc/containerd/config.toml").write_text('[plugins.cri.cni]\nbin_dir = "/usr/lib/cni"')
    plugins, blocker = cni_files.NodePlugins(), node / "_HOST/usr/lib/cni"
    blocker.touch()
    plugins.install()
    assert "because /usr/lib/cni/tulle is missing" in plugins.obstacle()
    blocker.unlink()
    plugins.install()
    assert plugins.obstacle() == ""
    (node / "NETWORKS/99-tulle.conflist").unlink()
    assert "99-tulle.conflist is missing" in plugins.obstacle()


def test_a_runtime_that_never_calls_the_plugin_is_reported(node: Path) -> None:
    (node / "_HOST/etc/containerd/config.toml").write_text('[plugins.cri.cni]\nbin_dir = "/opt/kube/bin"')
    plugin, late = cni_files.UncalledPlugin(), cni_files.MAX_UNCALLED
    plugin.observe([pod(hostNetwork=True)], 0)
    assert plugin.problems(late) == []
    for now in (0, late - 1):
        plugin.observe([pod()], now)
        assert plugin.problems(now) == []
    problem = provoked_alone(Code.KUBE_CNI_UNUSED, plugin.problems(late))
    assert "default/web" in problem
    assert "/opt/kube/bin" in problem
    plugin.was_called = True
    assert plugin.problems(late) == []


def test_bandwidth_annotations_that_do_not_reach_tulle_are_reported(node: Path) -> None:
    limited = [pod("kubernetes.io/egress-bandwidth")]
    assert bandwidth.problems(limited) == []
    multus = MULTUS | {"clusterNetwork": "tulle"}
    write(node, "00-multus.conf", multus)
    assert bandwidth.problems([pod()]) == []
    problem = provoked_alone(Code.KUBE_BANDWIDTH, bandwidth.problems(limited))
    assert "multus-shim in" in problem
    write(node, "00-multus.conf", multus | {"capabilities": {"bandwidth": True}})
    assert bandwidth.problems(limited) == []


@pytest.mark.parametrize("has_tcx", [True, False])
def test_the_plugin_bandwidth_needs_tcx(node: Path, monkeypatch: pytest.MonkeyPatch, has_tcx: bool) -> None:
    monkeypatch.setattr(tcx, "is_available", lambda: has_tcx)
    write(node, "99-tulle.conflist", OURS | {"plugins": [*OURS["plugins"], {"type": "bandwidth"}]})
    assert bool(bandwidth.problems([])) != has_tcx


def test_a_plugin_that_is_chained_during_a_migration_stays(node: Path) -> None:
    write(node, "10-flannel.conflist", FLANNEL)
    cni_files.take_precedence(True)
    write(node, "edited", OURS | {"plugins": [*OURS["plugins"], {"type": "istio-cni"}]})
    (node / "NETWORKS/edited").replace(cni_files.active_chain().file)
    cni_files.take_precedence(True)
    assert cni_files.active_chain().has("istio-cni")


@pytest.mark.parametrize(
    ("imports", "file"),
    [([], "conf.d/cni.toml"), (["own/*", "config.toml"], "own/cni"), (["/etc/containerd/own/a"], "own/a")],
)
def test_containerds_drop_in_files_are_read(node: Path, imports: list[str], file: str) -> None:
    directory = node / "_HOST/etc/containerd"
    (directory / "config.toml").write_text(f"imports = {imports}")
    (directory / file).parent.mkdir()
    (directory / file).write_text('[plugins.cri.cni]\nbin_dirs = ["/usr/lib/cni"]')
    cni_files.prepare()
    assert (node / "_HOST/usr/lib/cni/tulle").exists()
