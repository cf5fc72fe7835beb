"""Real Helm, and tulle's chart."""

import functools
import subprocess

from lab import run
from lab.kubernetes import ROOT, Cluster

CHART = ROOT / "packaging/helm/tulle"


@functools.cache
def _program() -> str:
    """Installed here, because the hosts of the lab reach no package registry."""
    run([ROOT / "scripts/helm", "version"], timeout=600)
    return str(ROOT / "scripts/helm")


def offline(*arguments: object) -> subprocess.CompletedProcess[str]:
    """A command that needs no cluster. It may fail."""
    return run([_program(), *map(str, arguments)], check=False)


def run_in(cluster: Cluster, *arguments: object) -> str:
    environment = cluster.first.environment() | {"KUBECONFIG": str(cluster.kubeconfig)}
    command = _program(), "--namespace=kube-system", *map(str, arguments)
    return cluster.first.run(*command, env=environment, timeout=200).stdout


def install(cluster: Cluster, *arguments: str) -> None:
    """Install or upgrade the chart, with the imported image."""
    no_pm_qos = '--set-json=env=[{"name": "TULLE_NO_PM_QOS", "value": "1"}]'  # a setting of the whole machine
    run_in(cluster, "upgrade", "--install", "tulle", CHART, no_pm_qos, *arguments)
    cluster.wait_tulle()
