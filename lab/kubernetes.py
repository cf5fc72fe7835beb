"""A real Kubernetes cluster on hosts of the lab: etcd, the control plane, and nodes with containerd, kubelet
and kube-proxy.

    with Lab(families="46") as lab:
        cluster = Cluster(lab, nodes=2)
        cluster.install_tulle()                             # needs `make image`
        web = cluster.pod("web", cluster.nodes[1])
        cluster.wait_running(web)
        web.socket(socket.AF_INET, socket.SOCK_STREAM)      # a socket inside the pod

The binaries must be on PATH (``scripts/kubernetes-programs``). The control plane runs on the first node, as
with kubeadm. The default route of the nodes ends at ``outside``, a host that forwards nothing: no image is
pulled, and no cloud provider is asked.
"""

import contextlib
import hashlib
import http.client
import io
import json
import os
import secrets
import shutil
import socket
import ssl
import subprocess
import sys
import tarfile
from collections.abc import Mapping, Sequence
from ipaddress import IPv4Address, ip_network
from pathlib import Path
from typing import Any

from lab import Host, Lab, Namespace, run, wait_until
from lab.engine_image import image_archive
from lab.engines import EngineHost, remove_engine
from lab.nat import Nat
from lab.switch import Switch

ROOT = Path(__file__).parents[1]
DAEMONSET = "/apis/apps/v1/namespaces/kube-system/daemonsets/tulle"
PLUGINS = Path("/usr/lib/cni")
IMAGE = "lab.invalid/busybox:1"
PODS = "10.32.0.0/12", "fd74:756c:6c65::/96"
SERVICES = "10.96.0.0/16", "fd96::/112"
DNS = "10.96.0.10"
"""The address of the cluster's DNS service in the pods' resolv.conf. Tests bring their own server."""

VOLUME_PLUGINS = "/var/lib/volume-plugins"
"""The default is below /usr, which nodes share with the machine."""

_CGROUPS = Path("/sys/fs/cgroup")
_TUNABLES = {"vm/overcommit_memory": 1, "vm/panic_on_oom": 0, "kernel/panic": 10, "kernel/panic_on_oops": 1,
             "kernel/keys/root_maxkeys": 1000000, "kernel/keys/root_maxbytes": 25000000}  # fmt: skip
"""kubelet would set these for the whole machine. Each node sees files with the wanted values instead."""


def containerd_configuration(
    plugins: object = "/opt/cni/bin", general: str = "", cri: str = "", networks: str = "/etc/cni/net.d"
) -> str:
    """``general`` and ``cri`` are further lines for these sections."""
    return f"""
version = 2
{general}
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "{IMAGE}"
restrict_oom_score_adj = true
disable_apparmor = true
disable_hugetlb_controller = true
{cri}
[plugins."io.containerd.grpc.v1.cri".cni]
bin_dir = "{plugins}"
conf_dir = "{networks}"
"""


def image(name: str, layer: bytes, command: Sequence[str], file: Path) -> Path:
    """Write an archive for ``ctr images import``, with one layer."""
    architecture = {"x86_64": "amd64", "aarch64": "arm64"}[os.uname().machine]
    layers = {"type": "layers", "diff_ids": [f"sha256:{hashlib.sha256(layer).hexdigest()}"]}
    settings = {"Cmd": list(command), "Env": ["PATH=/usr/local/bin:/bin:/"]}
    config = {"architecture": architecture, "os": "linux", "config": settings, "rootfs": layers}
    manifest = [{"Config": "config.json", "RepoTags": [name], "Layers": ["layer.tar"]}]
    members = {"config.json": json.dumps(config).encode(), "manifest.json": json.dumps(manifest).encode()}
    with tarfile.open(file, "w") as archive:
        for member, data in {**members, "layer.tar": layer}.items():
            entry = tarfile.TarInfo(member)
            entry.size = len(data)
            archive.addfile(entry, io.BytesIO(data))
    return file


class Node(EngineHost):
    """A host with its own /etc, /run, /var/lib, /var/log, /opt, host name and control groups."""

    places = ("/run", "/var/lib", "/var/log", "/opt", str(PLUGINS))
    first_on_path: tuple[str, ...] = ()
    router: Nat | None = None
    """The NAT router that it is behind."""

    @property
    def switch(self) -> Switch:
        return self.lab.switch if self.router is None else self.router.behind

    def create(self) -> None:
        self.lab.remember_engine(self.name)
        self.socket_path = self.private("/run") / "tulle/tulle.sock"
        self.state = self.private("/var/lib") / "tulle"
        etc = self.private("/etc")
        for place in (
            *map(self.private, self.places),
            etc / "cni/net.d",
            etc / "containerd",
            self.private("/etc-work"),
        ):
            place.mkdir(parents=True)
        (etc / "resolv.conf").write_text("nameserver 127.0.0.1\n")
        (etc / "machine-id").write_text(secrets.token_hex(16) + "\n")
        self._boot("rm -f /etc/cni/net.d/*")
        self.run("sysctl", "-qw", "net.ipv4.ip_forward=1", "net.ipv6.conf.all.forwarding=1")

    def boot_again(self) -> None:
        """With the same disk, an empty /run, and a new network namespace. All processes must have ended."""
        self.end()
        del self._keeper
        self.switch.ip(f"link delete {self.switch_port}")
        self.delete()
        shutil.rmtree(self.private("/run"))
        self.private("/run").mkdir()
        self._boot()
        self.run("sysctl", "-qw", "net.ipv4.ip_forward=1")  # as kubeadm requires; IPv6 is left to tulle
        self.switch.plug(self, "eth0", self.switch_port)
        for address in self.addresses:
            self.ip(
                f"address add {address}/" + ("24 dev eth0" if address.version == 4 else "64 dev eth0 nodad")
            )

    def _keep_python(self) -> list[str]:
        """The command that keeps the tests' Python visible if it is in /opt, because `tulle` needs it."""
        python = Path(sys.base_prefix).resolve()
        if not python.is_relative_to("/opt"):
            return []
        return [f"mount --bind -o X-mount.mkdir {python} {self.private('/opt') / python.relative_to('/opt')}"]

    def _boot(self, *commands: str) -> None:
        Namespace.create(self)
        self.programs: dict[str, subprocess.Popen[str]] = {}
        upper, work = self.private("/etc"), self.private("/etc-work")
        lines = [
            "umount --lazy /run/netns",
            f"mount -t overlay -o lowerdir=/etc,upperdir={upper},workdir={work} etc /etc",
            *commands,
            *self._keep_python(),
            *(f"mount --rbind {self.private(place)} {place}" for place in self.places),
        ]
        for number, (name, value) in enumerate(_TUNABLES.items()):
            (file := self.directory / f"tunable{number}").write_text(f"{value}\n")
            lines.append(f"mount --bind {file} /proc/sys/{name}")
        lines += ["mount --make-rshared /", f"hostname {self.short}", "echo made", "exec sleep infinity"]
        apart = ["unshare", "--mount", "--uts", "--propagation", "private", "sh", "-ec", "\n".join(lines)]
        keeper = self.start(*apart, output=subprocess.PIPE)
        assert keeper.stdout is not None
        said = keeper.stdout.readline()
        assert said == "made\n", f"the mounts of {self.name} could not be made: {said}"
        self._keeper = keeper
        is_unified = (_CGROUPS / "cgroup.controllers").exists()
        hierarchies = [path for path in _CGROUPS.iterdir() if not path.is_symlink()]
        for root in [_CGROUPS] if is_unified else hierarchies:
            (root / self.name).mkdir()
            for name in ("cpuset.cpus", "cpuset.mems") if root.name == "cpuset" else ():
                (root / self.name / name).write_text((root / name).read_text())

    def environment(self) -> dict[str, str]:
        """Nothing of the machine's, above all no proxy. tulle has its default socket, as its plugin needs."""
        kept = {name: os.environ[name] for name in ("PYTHONPATH",) if name in os.environ}
        path = ":".join([*self.first_on_path, os.environ["PATH"], "/usr/sbin", "/sbin"])
        return {**kept, "PATH": path, "HOME": str(self.directory), "PYTHONDONTWRITEBYTECODE": "1"}

    def serve(self, program: str, *arguments: object) -> None:
        """Start a process of the cluster, in place of an earlier one. Its log is in the host's directory."""
        self.end_program(program)
        with (self.directory / f"{program}.log").open("a") as log:
            self.programs[program] = self.start(
                program, *map(str, arguments), output=log, env=self.environment()
            )

    def end_program(self, program: str) -> None:
        if (process := self.programs.pop(program, None)) is not None:
            process.kill()
            process.wait()

    def check_programs(self) -> None:
        for program, process in self.programs.items():
            if process.poll() is not None:
                said = (self.directory / f"{program}.log").read_text()[-3000:]
                raise RuntimeError(f"{program} of {self.short} ended:\n{said}")

    def load(self, archive: Path) -> None:
        """Import an image."""
        self.run("ctr", "-n", "k8s.io", "images", "import", archive, env=self.environment(), timeout=120)

    def processes_of(self, pod: str) -> list[int]:
        """Those of the pod with this uid."""
        found: list[int] = []
        files: list[Path] = []
        for root in (_CGROUPS / "pids" / self.name, _CGROUPS / self.name):
            for qos_class in ("", "*/"):  # not `**`, which fails if another pod's cgroup vanishes meanwhile
                with contextlib.suppress(FileNotFoundError):
                    files += root.glob(f"kubepods/{qos_class}pod{pod}/*/cgroup.procs")
        for file in files:
            with contextlib.suppress(OSError):
                found += map(int, file.read_text().split())
        return sorted(found)


class Pod(Namespace):
    """A pod. Once it runs, it is a namespace of the lab, with ``addresses`` by IP version."""

    def __init__(self, name: str, namespace: str, uid: str, node: Node) -> None:
        super().__init__(name)
        self.namespace, self.uid, self.node = namespace, uid, node
        self.addresses: dict[int, str] = {}
        self.url = f"/api/v1/namespaces/{namespace}/pods/{name}"

    @property
    def path(self) -> Path:
        return Path(f"/proc/{self.node.processes_of(self.uid)[0]}/ns/net")

    def ip(self, *lines: str) -> None:
        self.run("ip", "-batch", "-", text="\n".join(lines) + "\n")


class Cluster:
    """Returns when all nodes are registered. Subclasses have the ranges and paths of distributions."""

    pod_ranges: tuple[str, ...] = PODS
    service_ranges: tuple[str, ...] = SERVICES
    dns = DNS
    containerd = containerd_configuration()
    controller_flags: tuple[str, ...] = ()
    node_kind = Node
    masquerades_all = False

    def __init__(self, lab: Lab, nodes: int = 2, proxy: str = "iptables") -> None:
        self.lab, self.proxy = lab, proxy
        self.families = slice(0, len(lab.families))
        self.directory = lab.directory / "kubernetes"
        self.directory.mkdir()
        self.kubeconfig = self.directory / "kubeconfig"
        self._token = secrets.token_hex(16)
        self.images = [
            image(IMAGE, image_archive().read_bytes(), ["sleep", "inf"], self.directory / "image.tar")
        ]
        self.nodes: list[Node] = [self._machine(f"n{number + 1}") for number in range(nodes)]
        self.first = self.nodes[0]
        self.outside: Host = lab.host("outside")
        self._write_credentials()
        self._start_control_plane()
        for node in self.nodes:
            self._start_node(node)
        self._wait(lambda: len(self.api("GET", "/api/v1/nodes")["items"]) == nodes, "the nodes register")
        self._wait(
            lambda: self.api("GET", "/api/v1/namespaces/default/serviceaccounts/default"), "controllers"
        )

    def _machine(self, short: str, router: Nat | None = None, address: str = "") -> Node:
        node = self.lab.host(short, kind=self.node_kind, plugged=router is None)
        if router is not None:
            node.router = router
            router.adopt_host(node, IPv4Address(address))
        return node

    def add_node(self, short: str, router: Nat | None = None, address: str = "") -> Node:
        """Behind a ``router``, it has this ``address``."""
        node = self._machine(short, router, address)
        self.nodes.append(node)
        self._start_node(node)
        self._wait(lambda: self.api("GET", f"/api/v1/nodes/{short}"), f"{short} registers")
        return node

    def _wait(self, condition: Any, what: str) -> Any:
        def look() -> Any:
            for node in self.nodes:
                node.check_programs()
            try:
                return condition()
            except (OSError, http.client.HTTPException) as error:
                raise AssertionError(error) from None

        return wait_until(look, 90, what, interval=0.5)

    def _write(self, name: str, content: object) -> Path:
        (file := self.directory / name).write_text(
            content if isinstance(content, str) else json.dumps(content)
        )
        return file

    def _write_credentials(self) -> None:
        first, key, certificate = self.first, self.directory / "key.pem", self.directory / "certificate.pem"
        in_cluster = ip_network(self.service_ranges[0])[1]
        names = f"subjectAltName=IP:{first.address},IP:{in_cluster}"
        run(["openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes",
             "-days", "2", "-subj", "/CN=lab", "-addext", names,
             "-keyout", key, "-out", certificate])  # fmt: skip
        self.key, self.certificate = key, certificate
        self._tls = ssl.create_default_context(cafile=certificate)
        server = {"server": f"https://{first.address}:6443", "certificate-authority": str(certificate)}
        self._write("kubeconfig", {
            "apiVersion": "v1", "kind": "Config", "current-context": "lab",
            "clusters": [{"name": "lab", "cluster": server}],
            "users": [{"name": "lab", "user": {"token": self._token}}],
            "contexts": [{"name": "lab", "context": {"cluster": "lab", "user": "lab"}}],
        })  # fmt: skip

    def _start_control_plane(self) -> None:
        first, key, certificate = self.first, self.key, self.certificate
        first.ip(f"route add default via {self.outside.address}")
        first.serve("etcd", "--data-dir=/var/lib/etcd", "--unsafe-no-fsync", "--log-level=warn")
        services = f"--service-cluster-ip-range={','.join(self.service_ranges[self.families])}"
        self._api_server_flags = (
            "--etcd-servers=http://127.0.0.1:2379", f"--advertise-address={first.address}",
            services,
            f"--tls-cert-file={certificate}", f"--tls-private-key-file={key}",
            "--authorization-mode=RBAC",
            f"--token-auth-file={self._write('tokens', f'{self._token},lab,lab,system:masters')}",
            f"--service-account-key-file={certificate}", f"--service-account-signing-key-file={key}",
            "--service-account-issuer=https://kubernetes.default.svc", "--allow-privileged",
            "--kubelet-preferred-address-types=InternalIP", "--enable-priority-and-fairness=false",
        )  # fmt: skip
        self.start_api_server()
        common = f"--kubeconfig={self.kubeconfig}", "--leader-elect=false", "--secure-port=0"
        first.serve("kube-scheduler", *common)
        first.serve(
            "kube-controller-manager", *common, services, f"--root-ca-file={certificate}",
            f"--service-account-private-key-file={key}", "--node-monitor-grace-period=10m",
            f"--flex-volume-plugin-dir={VOLUME_PLUGINS}", *self.controller_flags,
        )  # fmt: skip

    def _start_node(self, node: Node, has_images: bool = False) -> None:
        self._start_runtime(node, has_images)
        self.start_kubelet(node)
        self.start_proxy(node)

    def _start_runtime(self, node: Node, has_images: bool = False) -> None:
        gateways = self.outside.addresses if node.router is None else [node.router.lan.ip]
        node.ip(*(f"route replace default via {gateway}" for gateway in gateways))
        node.run("cp", "/dev/stdin", "/etc/containerd/config.toml", text=self.containerd)
        node.serve("containerd")
        self._wait((node.private("/run") / "containerd/containerd.sock").exists, "containerd answers")
        for archive in () if has_images else self.images:
            node.load(archive)

    def _kubelet_settings(self, node: Node) -> dict[str, Any]:
        """What kubelet needs to share a machine with other nodes."""
        return {
            "apiVersion": "kubelet.config.k8s.io/v1beta1", "kind": "KubeletConfiguration",
            "cgroupDriver": "cgroupfs", "cgroupRoot": f"/{node.name}", "enforceNodeAllocatable": [],
            "failCgroupV1": False, "failSwapOn": False, "protectKernelDefaults": True, "oomScoreAdj": 0,
            "evictionHard": {"memory.available": "1Mi"}, "imageGCHighThresholdPercent": 100,
            "localStorageCapacityIsolation": False, "resolvConf": "", "volumePluginDir": VOLUME_PLUGINS,
            "containerRuntimeEndpoint": "unix:///run/containerd/containerd.sock",
        }  # fmt: skip

    def start_kubelet(self, node: Node) -> None:
        settings = self._write(f"kubelet-{node.short}.json", {
            **self._kubelet_settings(node),
            "authentication": {"anonymous": {"enabled": True}, "webhook": {"enabled": False}},
            "authorization": {"mode": "AlwaysAllow"},
            "clusterDNS": [self.dns], "clusterDomain": "cluster.local",
        })  # fmt: skip
        addresses = ",".join(map(str, node.addresses))
        node.serve("kubelet", f"--config={settings}", f"--kubeconfig={self.kubeconfig}",
                   f"--node-ip={addresses}", "--housekeeping-interval=1m")  # fmt: skip

    def start_proxy(self, node: Node) -> None:
        settings = self._write("kube-proxy.json", {
            "apiVersion": "kubeproxy.config.k8s.io/v1alpha1", "kind": "KubeProxyConfiguration",
            "clientConnection": {"kubeconfig": str(self.kubeconfig)}, "mode": self.proxy, "oomScoreAdj": 0,
            "clusterCIDR": ",".join(self.pod_ranges[self.families]),
            self.proxy: {"masqueradeAll": self.masquerades_all},
            "conntrack": {"maxPerCore": 0},  # the size of the table is the whole machine's
        })  # fmt: skip
        own = shutil.copy(settings, node.directory)  # kube-proxy ends if its file changes
        node.serve("kube-proxy", f"--config={own}")

    def use_proxy(self, mode: str, masquerades_all: bool = False) -> None:
        """Start kube-proxy again: in the mode "iptables" or "nftables"."""
        self.proxy, self.masquerades_all = mode, masquerades_all
        for node in self.nodes:
            node.end_program("kube-proxy")
            node.run("kube-proxy", "--cleanup", env=node.environment(), check=False)
            self.start_proxy(node)

    # --- using it -------------------------------------------------------------------------------------------

    def api(self, method: str, path: str, body: object = None) -> Any:
        """A request as the administrator. AssertionError if it is refused."""
        connection = http.client.HTTPConnection(str(self.first.address), 6443)
        with contextlib.closing(connection):
            plain = self.first.socket(kind=socket.SOCK_STREAM)
            plain.settimeout(60)
            connection.sock = self._tls.wrap_socket(plain, server_hostname=str(self.first.address))
            connection.sock.connect((str(self.first.address), 6443))
            kind = "application/merge-patch+json" if method == "PATCH" else "application/json"
            headers = {"Authorization": f"Bearer {self._token}", "Content-Type": kind}
            connection.request(method, path, None if body is None else json.dumps(body), headers)
            answer = connection.getresponse()
            said = answer.read().decode()
        assert answer.status < 300, f"{method} {path}: {answer.status} {said[:600]}"
        return json.loads(said) if said.startswith("{") else said

    def kubectl(self, *arguments: object, text: str | None = None, check: bool = True) -> str:
        command = ["kubectl", f"--kubeconfig={self.kubeconfig}", *map(str, arguments)]
        done = self.first.run(*command, text=text, check=check, env=self.first.environment(), timeout=100)
        return (done.stdout + done.stderr * (not check)).strip()

    def shell(self, script: str) -> str:
        """Commands of the administrator, in ``directory``."""
        environment = self.first.environment() | {"KUBECONFIG": str(self.kubeconfig)}
        script = f"cd {self.directory}\n{script}"
        return self.first.run("bash", "-euc", script, env=environment, timeout=400).stdout

    def load(self, archive: Path) -> None:
        """Import an image on all nodes, also on later ones."""
        self.images.append(archive)
        for node in self.nodes:
            node.load(archive)

    def pod(self, name: str, node: Node, labels: Mapping[str, str] | None = None, namespace: str = "default",
            container: Mapping[str, Any] | None = None, annotations: Mapping[str, str] | None = None,
            **spec: Any) -> Pod:  # fmt: skip
        """Create a pod that sleeps, with the label ``name``. ``container`` and ``spec`` add to its fields."""
        main = {"name": "main", "image": IMAGE, "imagePullPolicy": "Never", **(container or {})}
        spec = {"nodeName": node.short, "containers": [main], "terminationGracePeriodSeconds": 0,
                "automountServiceAccountToken": False, **spec}  # fmt: skip
        metadata = {"name": name, "labels": {"name": name, **(labels or {})}, "annotations": annotations}
        made = self.api("POST", f"/api/v1/namespaces/{namespace}/pods", {"metadata": metadata, "spec": spec})
        return Pod(name, namespace, made["metadata"]["uid"], node)

    def wait_running(self, *pods: Pod) -> None:
        for pod in pods:

            def status(pod: Pod = pod) -> Any:
                found = self.api("GET", pod.url)["status"]
                if found["phase"] == "Failed":
                    raise RuntimeError(f"the pod {pod.name} has failed: {found}")
                assert found["phase"] == "Running", found
                assert found.get("podIPs"), found
                return found

            addresses = [entry["ip"] for entry in self._wait(status, f"the pod {pod.name} runs")["podIPs"]]
            pod.addresses = {6 if ":" in address else 4: address for address in addresses}

    def service(self, name: str, selector: Mapping[str, str], port: int, target: int = 0,
                namespace: str = "default", **spec: Any) -> Any:  # fmt: skip
        """Create a service for TCP and UDP, in all families of the lab. Returns its ``spec``."""
        ports = [{"name": protocol.lower(), "protocol": protocol, "port": port, "targetPort": target or port}
                 for protocol in ("TCP", "UDP")]  # fmt: skip
        spec = {"selector": selector, "ports": ports, "ipFamilyPolicy": "PreferDualStack", **spec}
        body = {"metadata": {"name": name}, "spec": spec}
        return self.api("POST", f"/api/v1/namespaces/{namespace}/services", body)["spec"]

    def delete(self, *pods: Pod) -> None:
        for pod in pods:
            self.api("DELETE", pod.url)

    # --- tulle ----------------------------------------------------------------------------------------------

    def install_tulle(self) -> None:
        """As a user does it without a registry: `make kubernetes`, import the image, apply the manifest."""
        self.kubectl("apply", "-f", "-", text=self.prepare_tulle())
        self.wait_tulle()

    def prepare_tulle(self) -> str:
        """Import the image. Returns the manifest."""
        self.load(ROOT / "build/tulle-image.tar")
        return self.tulle_manifest()

    def tulle_manifest(self) -> str:
        run([ROOT / "scripts/kubernetes-manifest"])
        manifest = (ROOT / "build/tulle.yaml").read_text()
        # The latency of the CPUs is a setting of the whole machine.
        return manifest.replace("[--kubernetes]", "[--kubernetes, --no-pm-qos]")

    def configure_tulle(self, *variables: str) -> None:
        """Change the environment of the DaemonSet, and wait for the rolling update."""
        self.kubectl("-n", "kube-system", "set", "env", "daemonset/tulle", *variables)
        self.wait_tulle()

    def wait_tulle(self) -> None:
        """Until the newest version of the DaemonSet is available on all nodes."""

        def is_complete() -> bool:
            found = self.api("GET", DAEMONSET)
            status = found["status"]
            assert status.get("observedGeneration") == found["metadata"]["generation"]
            counts = ("updatedNumberScheduled", "numberAvailable", "desiredNumberScheduled")
            assert {status.get(name) for name in counts} == {len(self.nodes)}, status
            return True

        self._wait(is_complete, "the DaemonSet is available")

    def tulle_pod(self, node: Node) -> Pod:
        query = f"labelSelector=name%3Dtulle&fieldSelector=spec.nodeName%3D{node.short}"
        (found,) = self.api("GET", f"/api/v1/namespaces/kube-system/pods?{query}")["items"]
        return Pod(found["metadata"]["name"], "kube-system", found["metadata"]["uid"], node)

    def tulle_logs(self) -> str:
        """The ends of the daemons' logs, for a failed test."""
        return "\n".join(
            "\n".join((f"--- {node.short}", *log.read_text(errors="replace").splitlines()[-40:]))
            for node in self.nodes
            for log in sorted(node.private("/var/log").glob("pods/kube-system_tulle-*/tulle/*.log"))
        )

    # --- faults ---------------------------------------------------------------------------------------------

    def stop_api_server(self) -> None:
        self.first.end_program("kube-apiserver")

    def start_api_server(self) -> None:
        self.first.serve("kube-apiserver", *self._api_server_flags)
        self._wait(lambda: self.api("GET", "/readyz") == "ok", "the API server responds")

    def switch_off(self, node: Node) -> None:
        """The machine is gone without notice. Its Node object stays."""
        self.nodes.remove(node)
        node.switch.unplug(node.switch_port)
        remove_engine(node.name)

    def switch_on(self, node: Node) -> None:
        """Boot a machine that was switched off."""
        node.boot_again()
        self.nodes = sorted([*self.nodes, node], key=lambda known: known.number)
        self._start_again(node)

    def _start_again(self, node: Node) -> None:
        if node is self.first:
            self._start_control_plane()
        self._start_node(node, has_images=True)

    def reboot(self, node: Node) -> None:
        self.switch_off(node)
        self.switch_on(node)
