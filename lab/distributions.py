"""Clusters as people make them: by real kubeadm, and with the ranges and paths of k3s.

Both have containerd 2. kubeadm gets its version and local images, so it contacts nothing outside the lab.
"""

import base64
import functools
import io
import json
import re
import shutil
import ssl
import tarfile
from collections.abc import Iterable
from pathlib import Path
from typing import Any

import yaml

from lab import run, wait_until
from lab.kubernetes import PLUGINS, ROOT, VOLUME_PLUGINS, Cluster, Node, containerd_configuration, image

_REPOSITORY = "lab.invalid"
_KUBEADM_API = "kubeadm.k8s.io/v1beta4"
_CONTROL_PLANE = ("etcd", "kube-apiserver", "kube-controller-manager", "kube-scheduler")
_IPTABLES = [f"{family}tables{action}" for family in ("ip", "ip6") for action in ("", "-save", "-restore")]
_ETCD = [
    "etcd", "--data-dir=/var/lib/etcd", "--unsafe-no-fsync", "--listen-metrics-urls=http://127.0.0.1:2381",
    "--listen-client-urls=https://127.0.0.1:2379", "--advertise-client-urls=https://127.0.0.1:2379",
    "--cert-file=/etc/kubernetes/pki/etcd/server.crt", "--key-file=/etc/kubernetes/pki/etcd/server.key",
    "--client-cert-auth", "--trusted-ca-file=/etc/kubernetes/pki/etcd/ca.crt",
]  # fmt: skip
"""conda-forge has etcd 3.4, which lacks some of kubeadm's flags and its probe paths."""
_PREFLIGHT = "--ignore-preflight-errors=SystemVerification,Swap,NumCPU,Mem"


@functools.cache
def _containerd_2() -> str:
    return run([ROOT / "scripts/docker-engine", "sid"], timeout=600).stdout.strip()


class CurrentNode(Node):
    """A node with containerd 2."""

    def create(self) -> None:
        self.first_on_path = (_containerd_2(),)
        super().create()


class K3sLikeCluster(Cluster):
    """k3s is in no package. With ``--flannel-backend=none``, it has the usual CNI directories, podCIDRs, and
    no ConfigMap with its ranges. Here the pod range is smaller than the default, so that a guess fails, and
    containerd keeps namespaces below its state directory."""

    pod_ranges, service_ranges, dns = ("10.42.0.0/20",), ("10.43.0.0/16",), "10.43.0.10"
    controller_flags = ("--allocate-node-cidrs", f"--cluster-cidr={pod_ranges[0]}")
    node_kind = CurrentNode
    containerd = containerd_configuration(
        general='root = "/var/lib/rancher/k3s/agent/containerd"\nstate = "/run/k3s/containerd"',
        cri="netns_mounts_under_state_dir = true",
    )


class KubeadmCluster(Cluster):
    """`kubeadm init` and `kubeadm join`, with the plugin directory of Debian's containerd.

    The lab starts kubelet in place of systemd. There is no CoreDNS. kubeadm's default range for Services,
    10.96.0.0/12, would contain the lab's hosts, which kube-proxy's mode nftables then makes unreachable.
    """

    pod_ranges = ("10.244.0.0/16",)
    node_kind = CurrentNode
    containerd = containerd_configuration(PLUGINS)

    def _write_credentials(self) -> None:
        """kubeadm makes them."""

    def _start_control_plane(self) -> None:
        first, version = self.first, run(["kubeadm", "version", "-o", "short"]).stdout.strip()
        source = f"--kubernetes-version={version}", f"--image-repository={_REPOSITORY}"
        names = first.run(
            "kubeadm", "config", "images", "list", *source, env=first.environment()
        ).stdout.split()
        named = {re.split("[/:]", name)[1]: name for name in names}
        self.images.append(self._image(named["pause"], []))
        self.images.append(self._image(named["kube-proxy"], ["kube-proxy", "nft", *_IPTABLES]))
        self._start_runtime(first)
        for program in _CONTROL_PLANE:
            first.load(self._image(named[program], [program]))
        settings = f"--config={self._configuration(version)}"
        self._kubeadm(first, "init", settings, "--skip-phases=addon")
        self._read_credentials()
        # kube-proxy must not change the size of the machine's connection table, nor create /lib/modules.
        addon = "kubeadm", "init", "phase", "addon", "kube-proxy", "--print-manifest", settings
        manifest = first.run(*addon, env=first.environment(), timeout=100).stdout
        assert "maxPerCore: null" in manifest
        assert 'mode: ""' in manifest
        manifest = manifest.replace("maxPerCore: null", "maxPerCore: 0")
        manifest = manifest.replace('mode: ""', f"mode: {self.proxy}")
        self.kubectl("apply", "-f", "-", text=manifest.replace("path: /lib/modules", "path: /opt"))

    def _users_configuration(self) -> dict[str, Any]:
        """The same as `kubeadm init --pod-network-cidr`."""
        networking = {"podSubnet": self.pod_ranges[0]}
        return {"apiVersion": _KUBEADM_API, "kind": "ClusterConfiguration", "networking": networking}

    def _configuration(self, version: str) -> Path:
        cluster: dict[str, Any] = {**self._users_configuration(), "kubernetesVersion": version}
        cluster["imageRepository"] = _REPOSITORY
        cluster["networking"]["serviceSubnet"] = self.service_ranges[0]
        patches = {"directory": str(self._patches())}
        node = {"apiVersion": _KUBEADM_API, "kind": "InitConfiguration", "patches": patches}
        return self._write("kubeadm.yaml", yaml.safe_dump_all([cluster, node]))

    def _start_node(self, node: Node, has_images: bool = False) -> None:
        if node is not self.first:
            self._start_runtime(node, has_images)
            _, *join = self.shell("kubeadm token create --print-join-command").split()
            self._kubeadm(node, *join)

    def _start_again(self, node: Node) -> None:
        """kubelet starts the rest."""
        self._start_runtime(node, has_images=True)
        self.start_kubelet(node)

    def _kubeadm(self, node: Node, *arguments: str) -> None:
        log, variables = (
            node.directory / "kubeadm.log",
            node.private("/var/lib") / "kubelet/kubeadm-flags.env",
        )
        with log.open("w") as output:
            kubeadm = node.start("kubeadm", *arguments, _PREFLIGHT, output=output, env=node.environment())
        needed = variables, variables.with_name("config.yaml")
        wait_until(lambda: kubeadm.poll() is not None or all(map(Path.exists, needed)), 300, interval=0.5)
        assert kubeadm.poll() is None, log.read_text()
        self.start_kubelet(node)

        def has_exited() -> bool:
            node.check_programs()
            return kubeadm.poll() is not None

        wait_until(has_exited, 400, interval=0.5)
        assert kubeadm.returncode == 0, log.read_text()

    def start_kubelet(self, node: Node) -> None:
        """With the arguments of kubeadm's systemd unit."""
        (overrides := node.directory / "kubelet.conf.d").mkdir(exist_ok=True)
        (overrides / "lab.conf").write_text(json.dumps(self._kubelet_settings(node)))
        variable = (node.private("/var/lib") / "kubelet/kubeadm-flags.env").read_text()
        node.serve(
            "kubelet", "--bootstrap-kubeconfig=/etc/kubernetes/bootstrap-kubelet.conf",
            "--kubeconfig=/etc/kubernetes/kubelet.conf", "--config=/var/lib/kubelet/config.yaml",
            *variable.split('"')[1].split(), f"--config-dir={overrides}", "--housekeeping-interval=1m",
        )  # fmt: skip

    def _patches(self) -> Path:
        """Without leader election, the control plane survives a busy machine."""
        (directory := self.directory / "patches").mkdir()
        probes = {
            f"{kind}Probe": {"httpGet": {"path": "/health"}} for kind in ("startup", "liveness", "readiness")
        }
        alone = [{"op": "add", "path": "/spec/containers/0/command/-", "value": "--leader-elect=false"}]
        volume = {"name": "flexvolume-dir", "hostPath": {"path": VOLUME_PLUGINS}}
        for name, patch in {
            "etcd+strategic": {"spec": {"containers": [{"name": "etcd", "command": _ETCD, **probes}]}},
            "kube-scheduler+json": alone,
            "kube-controller-manager+json": alone,
            "kube-controller-manager+strategic": {"spec": {"volumes": [volume]}},
        }.items():
            (directory / f"{name}.json").write_text(json.dumps(patch))
        return directory

    def _read_credentials(self) -> None:
        self.kubeconfig.write_text(self.first.run("cat", "/etc/kubernetes/admin.conf").stdout)
        settings = yaml.safe_load(self.kubeconfig.read_text())
        authority = base64.b64decode(settings["clusters"][0]["cluster"]["certificate-authority-data"])
        user = settings["users"][0]["user"]
        parts = (base64.b64decode(user[f"client-{part}-data"]).decode() for part in ("certificate", "key"))
        self._tls = ssl.create_default_context(cadata=authority.decode())
        self._tls.load_cert_chain(self._write("admin.pem", "".join(parts)))

    def _image(self, name: str, programs: Iterable[str]) -> Path:
        """An image with these executables of the machine, and their libraries."""
        layer, search_path = io.BytesIO(), self.first.environment()["PATH"]
        paths = {program: shutil.which(program, path=search_path) or program for program in programs}
        linked = ["/bin/true"]  # it needs the loader, as the Kubernetes executables do
        extensions = list(map(str, Path("/usr/lib").glob("*/xtables/*.so")))
        files = []
        if "iptables" in paths:
            linked += [paths["iptables"], paths["nft"], *extensions]
            files = [*extensions, "/etc/protocols"]
        libraries = {*files, *re.findall(r"(/\S+) \(0x", run(["ldd", *linked]).stdout)}
        with tarfile.open(fileobj=layer, mode="w", dereference=True) as archive:
            for program, path in paths.items():
                archive.add(path, f"usr/local/bin/{program}")
            for library in libraries:
                archive.add(library)
        return image(name, layer.getvalue(), [], self.directory / f"{re.sub('[/:]', '-', name)}.tar")
