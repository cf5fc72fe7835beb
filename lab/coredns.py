"""CoreDNS as the DNS server of a Kubernetes cluster. It forwards no queries."""

import io
import tarfile

from lab.conda import conda_prefix
from lab.kubernetes import Cluster, Node, Pod, image

IMAGE = "lab.invalid/coredns:1"
COREFILE = b".:53 {\n  errors\n  kubernetes cluster.local in-addr.arpa ip6.arpa\n}\n"


def start_coredns(cluster: Cluster, node: Node) -> Pod:
    """Start a pod behind the Service ``coredns``, whose address is in the resolv.conf of all pods."""
    prefix = conda_prefix("coredns", "1.8")
    layer = io.BytesIO()
    with tarfile.open(fileobj=layer, mode="w") as archive:
        archive.add(f"{prefix}/bin/coredns", "coredns")
        corefile = tarfile.TarInfo("Corefile")
        corefile.size = len(COREFILE)
        archive.addfile(corefile, io.BytesIO(COREFILE))
    node.load(image(IMAGE, layer.getvalue(), ["/coredns"], cluster.directory / "coredns.tar"))
    cluster.shell("""
        kubectl create serviceaccount coredns
        kubectl create clusterrole coredns --verb=list,watch \\
          --resource=endpoints,endpointslices.discovery.k8s.io,namespaces,pods,services
        kubectl create clusterrolebinding coredns --clusterrole=coredns --serviceaccount=default:coredns
    """)
    pod = cluster.pod(
        "coredns",
        node,
        container={"image": IMAGE},
        serviceAccountName="coredns",
        automountServiceAccountToken=True,
    )
    cluster.service("coredns", {"name": "coredns"}, 53, clusterIP=cluster.dns)
    cluster.wait_running(pod)
    return pod
